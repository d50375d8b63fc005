package io.kindred.android.support

import io.kindred.android.rpc.Detail
import io.kindred.android.rpc.ErrorInfo
import io.kindred.android.rpc.RetryInfo
import io.kindred.android.rpc.Status
import okhttp3.Interceptor
import okhttp3.Protocol
import okhttp3.Response
import okhttp3.ResponseBody
import java.util.Base64
import kotlin.time.Duration
import io.kindred.android.rpc.Duration as Delay

/** A retryable refusal that the shared cluster, which must stay healthy, cannot give. */
fun Interceptor.Chain.refuse(
    reason: String,
    metadata: Map<String, String> = emptyMap(),
    retryAfter: Duration = Duration.ZERO,
): Response {
    val info = ErrorInfo.newBuilder().setDomain("kindred").setReason(reason).putAllMetadata(metadata).build()
    val retry = RetryInfo.newBuilder().setRetryDelay(Delay.newBuilder().setSeconds(retryAfter.inWholeSeconds)).build()
    val status = Status.newBuilder().setMessage("its own words")
    for ((type, value) in mapOf("ErrorInfo" to info.toByteString(), "RetryInfo" to retry.toByteString())) {
        status.addDetails(Detail.newBuilder().setTypeUrl("type.googleapis.com/google.rpc.$type").setValue(value))
    }
    val response = Response.Builder().request(request()).protocol(Protocol.HTTP_1_1).code(200).message("")
    response.header("grpc-status", "8")
    response.header("grpc-status-details-bin", Base64.getEncoder().encodeToString(status.build().toByteArray()))
    return response.body(ResponseBody.create(null, "")).build()
}
