package io.kindred.android.transport

import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.Reason
import kotlinx.coroutines.delay
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.catch
import kotlinx.coroutines.flow.emitAll
import kotlinx.coroutines.flow.filterIsInstance
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.flow.singleOrNull
import kotlinx.coroutines.withTimeoutOrNull
import okhttp3.HttpUrl
import okhttp3.OkHttpClient
import java.io.InterruptedIOException
import kotlin.time.ComparableTimeMark
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeSource

/** Sends calls to the public gateway, and retries them. */
internal class Gateway(base: HttpUrl, http: OkHttpClient) {
    val url: String = base.toString().trimEnd('/')

    /** By origin. Every response of the gateway has one, so that no DPoP proof for it is signed twice. */
    val dpopNonces = Nonces<String, String>()

    /** Sent with every call. */
    @Volatile var headers = emptyMap<String, String>()

    // Tests change these, so that they neither depend on the machine's speed nor wait long.
    @Volatile var optionalStep = Limits.OPTIONAL_STEP

    @Volatile var codeRequest = Limits.CODE_REQUEST

    @Volatile var streamIdle = Limits.STREAM_IDLE

    @Volatile var restartGrace = Limits.RESTART_GRACE

    private val grpc = GrpcWeb(url, http) { dpopNonces.keep(base.origin, it) }

    /** The latest failure that any unary call has waited out, and its time. */
    @Volatile private var lastFailure: Pair<KindredException.Unavailable, ComparableTimeMark>? = null

    /** Makes a single attempt. */
    suspend fun <Reply : Any> once(call: Call<Reply>, operation: Operation): Reply {
        val attempt = call.prepare(operation)
        return withTimeoutOrNull(operation.remaining) {
            val items = grpc.exchange(call, attempt.withHeaders(headers), Limits.ATTEMPT_IDLE)
            val message = items.filterIsInstance<StreamItem.Message<Reply>>().singleOrNull()
            message?.reply ?: throw unreachable(url, "the reply does not have exactly one message")
        } ?: throw unreachable(url, "timed out")
    }

    /** Repeats the call until it has an answer or the deadline passes. */
    suspend fun <Reply : Any> unary(call: Call<Reply>, operation: Operation): Reply {
        val retries = Retries(call)
        while (true) {
            try {
                return once(call, operation)
            } catch (error: KindredException) {
                retries.triage(error, operation)?.let { retries.waitOut(causeOf(it, operation), operation) }
            }
        }
    }

    /**
     * An attempt that the deadline has cut off is no sign of silence, so the failure before it stands. That may be
     * another call's, such as a token's renewal that this one has waited for.
     */
    private fun causeOf(error: KindredException.Unavailable, operation: Operation): KindredException.Unavailable {
        val isCutOff = error.reason == Reason.UNREACHABLE && operation.remaining < Limits.BACKOFF_MIN
        if (isCutOff) return lastFailure?.takeIf { (_, at) -> at >= operation.start }?.first ?: error
        lastFailure = error to TimeSource.Monotonic.markNow()
        return error
    }

    /** Reopens a stream whenever it ends, breaks or falls silent. The flow ends only by throwing a final failure. */
    fun <Reply : Any> watch(call: Call<Reply>, newOperation: () -> Operation): Flow<StreamItem<Reply>> = flow {
        var retries = Retries(call)
        var pollingEnd = TimeSource.Monotonic.markNow()
        var graceEnd = TimeSource.Monotonic.markNow()
        while (true) {
            val start = TimeSource.Monotonic.markNow()
            var failure: KindredException? = null
            var isOpen = false
            var hasMessage = false
            open(call, newOperation(), isPolling = pollingEnd.hasNotPassedNow())
                .catch { failure = it as? KindredException ?: throw it }
                .collect {
                    isOpen = true
                    hasMessage = hasMessage || it is StreamItem.Message
                    emit(it)
                }
            // A stream that breaks right after it opens must not be reopened at full speed.
            if (isOpen && start.elapsedNow() > STABLE_STREAM) retries = Retries(call)
            val isSilent = failure?.cause is InterruptedIOException && start.elapsedNow() >= streamIdle
            // Every watch has a message by then, unless a proxy or an interceptor holds back the response.
            if (isSilent && !hasMessage) pollingEnd = TimeSource.Monotonic.markNow() + POLLING
            val error = failure?.takeUnless { isSilent && isOpen }
            if (error == null) {
                retries.backoff.wait()
                continue
            }
            val outage = retries.triage(error, newOperation()) ?: continue
            val reconnect = outage.metadata["reconnect"]
            if (reconnect == "now" && graceEnd.hasPassedNow()) {
                graceEnd = TimeSource.Monotonic.markNow() + restartGrace
                retries = Retries(call)
                continue
            }
            // The gateway is back, and knows better than the backoff when it will have room.
            if (reconnect == "paced") retries = Retries(call)
            val pause = retries.backoff.next(outage.retryAfter)
            if ((graceEnd - pause).hasPassedNow()) emit(StreamItem.Retrying(outage))
            delay(pause)
        }
    }

    private fun <Reply : Any> open(call: Call<Reply>, operation: Operation, isPolling: Boolean) = flow {
        val attempt = call.prepare(operation)
        val length = if (isPolling) mapOf("kindred-stream-ms" to "${POLLED_STREAM.inWholeMilliseconds}") else emptyMap()
        val request = attempt.withHeaders(headers + length + OFFER_TO_WAIT)
        emitAll(grpc.exchange(call, request, idle = streamIdle, responseTimeout = streamIdle))
    }

    private companion object {
        val STABLE_STREAM = 5.seconds
        val POLLED_STREAM = 7.seconds

        /** A restarted gateway may queue the watch for this many seconds, which is within [Limits.STREAM_IDLE]. */
        val OFFER_TO_WAIT = "accept" to "application/grpc-web+proto; wait=25"

        /** After this time, endless streams are tried again. */
        val POLLING = 10.minutes
    }
}
