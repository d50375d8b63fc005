// Turns statuses, HTTP responses and network errors into exceptions with advice.
package io.kindred.android.transport

import com.google.protobuf.InvalidProtocolBufferException
import com.google.protobuf.Parser
import io.kindred.android.Incident
import io.kindred.android.KindredException
import io.kindred.android.Reason
import io.kindred.android.encoding.decodeBase64
import io.kindred.android.rpc.ErrorInfo
import io.kindred.android.rpc.RetryInfo
import io.kindred.android.rpc.Status
import io.kindred.error.v1.Refusal
import io.kindred.session.v1.Tombstone
import okhttp3.Response
import java.io.IOException
import java.net.ConnectException
import java.net.UnknownHostException
import java.net.UnknownServiceException
import javax.net.ssl.SSLHandshakeException
import javax.net.ssl.SSLPeerUnverifiedException
import kotlin.time.Duration.Companion.nanoseconds
import kotlin.time.Duration.Companion.seconds

private const val QUOTED_CHARS = 200

/** The usual proxies all accept a header of this size. */
private const val HEADER_BYTES_SAFE = 4096

private val TRANSIENT =
    setOf(
        Reason.OUTCOME_UNKNOWN,
        Reason.SHARD_UNAVAILABLE,
        Reason.RATE_LIMITED,
        Reason.OVERLOADED,
        Reason.DISK_FULL,
        Reason.ACCOUNT_MOVING,
        Reason.NONCE_STALE,
    )

internal fun unreachable(url: String, detail: String, cause: IOException? = null): KindredException.Unavailable {
    val remedy =
        when (cause) {
            is UnknownHostException -> "its host name does not resolve; check the network and the URL"
            is ConnectException -> "check the network and the URL, and that the gateway is running"
            is SSLPeerUnverifiedException -> "its certificate is for another host name, or not the pinned one"
            is SSLHandshakeException -> "check that this device trusts its certificate, and that the clock is right"
            is UnknownServiceException -> "use an https URL, because Android forbids cleartext by default"
            else -> "check the network and the URL, and try again"
        }
    val advice = "no answer from the gateway at $url (${detail.take(QUOTED_CHARS)}); $remedy"
    return KindredException.Unavailable(Reason.UNREACHABLE, advice, cause = cause)
}

internal fun queued(): KindredException.Unavailable {
    val advice = "many devices are reconnecting, and this one is in line at the gateway"
    return KindredException.Unavailable(Reason.OVERLOADED, advice, mapOf("scope" to "gateway"))
}

/** A proxy's refusal of a request's size, which a retry cannot change. NGINX answers a long header with 400. */
internal fun tooLarge(url: String, response: Response): KindredException? {
    val status = response.code()
    val tokenBytes = response.request().header("Authorization").orEmpty().length
    val isHeaderTooLong = status == 431 || (status == 400 && tokenBytes > HEADER_BYTES_SAFE)
    val size =
        when {
            status == 413 -> "a body of ${response.request().body()?.contentLength()}"
            isHeaderTooLong -> "an Authorization header of $tokenBytes"
            else -> return null
        }
    val cause = "the request, with $size bytes, is too large"
    val advice = "$url answered HTTP $status: $cause; shorten it, or raise the proxy's limit"
    return KindredException.Unavailable(Reason.UNREACHABLE, advice, mapOf("http_status" to "$status"), isFinal = true)
}

/** For an HTTP response that is not the gateway's. The call is retried, because a proxy's fault may pass. */
internal fun fromIntermediary(url: String, status: Int): KindredException {
    val remedy =
        when (status) {
            511, in 300..399 -> "check the URL; the network may also want the user to sign in on a web page first"
            in 500..599 -> "a proxy cannot reach the gateway; try again later"
            429 -> "a proxy limits the rate of requests; try again later"
            401, 403, 407 -> "a proxy or firewall refuses the request; ask its operator"
            else -> "check the URL, and that the site's proxy forwards /kindred. paths to the gateway"
        }
    val advice = "$url answered HTTP $status instead of gRPC-Web; $remedy"
    return KindredException.Unavailable(Reason.UNREACHABLE, advice, mapOf("http_status" to "$status"))
}

/** Returns null for OK. A status without Kindred's details came from a proxy or a broken connection. */
internal fun fromStatus(url: String, trailer: (String) -> String?): KindredException? {
    val code = trailer("grpc-status")
    if (code == "0") return null
    val decoded =
        try {
            trailer("grpc-status-details-bin")?.let(::decodeBase64)?.let { fromDetails(Status.parseFrom(it)) }
        } catch (_: InvalidProtocolBufferException) {
            null
        }
    val detail = "gRPC status $code ${trailer("grpc-message").orEmpty()}".trim().take(QUOTED_CHARS)
    val advice = "a proxy or the gateway at $url failed the call ($detail); try again later"
    return decoded ?: KindredException.Unavailable(Reason.UNREACHABLE, advice)
}

/** How a ticket has ended without a link. */
internal fun fromRefusal(refusal: Refusal): KindredException {
    val reason = Reason.entries.find { it.name == refusal.reason.name } ?: Reason.UNKNOWN
    return KindredException.Refused(reason, refusal.advice, refusal.metadataMap)
}

private fun fromDetails(status: Status): KindredException? {
    fun <T> details(type: String, parser: Parser<T>) =
        status.detailsList.filter { it.typeUrl.substringAfterLast('/') == type }.map { parser.parseFrom(it.value) }

    val info = details("google.rpc.ErrorInfo", ErrorInfo.parser()).find { it.domain == "kindred" } ?: return null
    val delay = details("google.rpc.RetryInfo", RetryInfo.parser()).firstOrNull()?.retryDelay
    val reason = Reason.entries.find { it.name == info.reason } ?: Reason.UNKNOWN
    val metadata = info.metadataMap + if (reason == Reason.UNKNOWN) mapOf("reason" to info.reason) else emptyMap()
    val incident = metadata["incident"]?.let { Incident(it, metadata["incident_message"].orEmpty()) }
    return when {
        reason == Reason.SIGNED_OUT -> {
            val advice = "the gateway reported a sign-out without this session's tombstone; try again"
            val tombstone = details("kindred.session.v1.Tombstone", Tombstone.parser()).firstOrNull()
            KindredException.Unavailable(Reason.OUTCOME_UNKNOWN, advice, tombstone = tombstone)
        }

        reason == Reason.INCIDENT_FROZEN && incident != null -> {
            KindredException.IncidentOpen(incident, metadata)
        }

        delay != null || reason in TRANSIENT -> {
            val retryAfter = (delay?.seconds ?: 0).seconds + (delay?.nanos ?: 0).nanoseconds
            KindredException.Unavailable(reason, status.message, metadata, retryAfter)
        }

        reason == Reason.INVALID_REQUEST -> {
            KindredException.InvalidInput(status.message, metadata)
        }

        else -> {
            KindredException.Refused(reason, status.message, metadata)
        }
    }
}
