package io.kindred.android

import io.kindred.android.rpc.Detail
import io.kindred.android.rpc.Duration
import io.kindred.android.rpc.ErrorInfo
import io.kindred.android.rpc.RetryInfo
import io.kindred.android.rpc.Status
import io.kindred.android.support.Phone
import io.kindred.android.support.failure
import io.kindred.android.support.test
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.android.transport.Retries
import io.kindred.pairing.v1.OpenTicketRequest
import okhttp3.Protocol
import okhttp3.Request
import okhttp3.Response
import okhttp3.ResponseBody
import org.junit.Assert.assertEquals
import org.junit.Test
import java.util.Base64
import kotlin.time.Duration.Companion.hours
import kotlin.time.Duration.Companion.seconds

class LineTest {
    private val waiting = mapOf("waiting" to "true")

    private class Shown : Exception()

    /** The reply of a gateway that has no credit for the next hour. */
    private fun inLine(request: Request): Response {
        val info = ErrorInfo.newBuilder().setDomain("kindred").setReason("OVERLOADED").putAllMetadata(waiting).build()
        val retry = RetryInfo.newBuilder().setRetryDelay(Duration.newBuilder().setSeconds(3600).build()).build()
        val status = Status.newBuilder()
        for ((type, value) in mapOf("ErrorInfo" to info.toByteString(), "RetryInfo" to retry.toByteString())) {
            status.addDetails(Detail.newBuilder().setTypeUrl("type.googleapis.com/google.rpc.$type").setValue(value))
        }
        val response = Response.Builder().request(request).protocol(Protocol.HTTP_1_1).code(200).message("")
        response.header("grpc-status", "8")
        response.header("grpc-status-details-bin", Base64.getEncoder().encodeToString(status.build().toByteArray()))
        return response.body(ResponseBody.create(null, "")).build()
    }

    @Test
    fun `a link in line keeps to its deadline, and the next one uses the same key`() = test {
        val tablet = Phone()
        tablet.network = { method, chain ->
            if (method == "OpenTicket") inLine(chain.request()) else chain.proceed(chain.request())
        }
        val error = failure<KindredException.Unavailable> { tablet.kindred.link {} }
        assertEquals(Reason.OVERLOADED, error.reason)
        assertEquals(waiting, error.metadata)
        assertEquals(1.hours, error.retryAfter)
        val key = tablet.keys.stored.keys.single()
        tablet.goOnline()
        failure<Shown> { tablet.kindred.link { throw Shown() } }
        assertEquals(key, tablet.keys.stored.keys.single())
    }

    @Test
    fun `no attempt starts that the gateway would hold past the deadline`() = test {
        val retries = Retries(PlainCall(Methods.OPEN_TICKET, OpenTicketRequest.getDefaultInstance()))
        val refusal = KindredException.Unavailable(Reason.OVERLOADED, "", waiting)
        val operation = Operation(Purpose.SIGN_IN, 1.seconds)
        assertEquals(waiting, failure<KindredException> { retries.waitOut(refusal, operation) }.metadata)
    }
}
