package io.kindred.android.device

import com.google.protobuf.ByteString
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.transport.Backoff
import kotlin.time.Duration
import kotlin.time.TimeMark
import kotlin.time.TimeSource

/** Who has rejected a token. Each has its own limit, so that a broken API cannot hide a sign-out from the watch. */
internal enum class Verifier { GATEWAY, API }

/** Keeps one session from answering a lasting refusal with a storm of renewals. [Client.renewal] guards it. */
internal class RenewalLimits(val session: ByteString, private val time: TimeSource = TimeSource.Monotonic) {
    /** An accepted request does not reset these, because only one of several servers may be broken. */
    val replacements = Verifier.entries.associateWith { Throttle(Limits.REJECTED_TOKEN_BACKOFF, time) }
    private val refusals = Throttle(Limits.REFUSED_RENEWAL_BACKOFF, time)
    private var lastRefusal: KindredException? = null

    /** Runs a renewal, or repeats the last refusal during its backoff. */
    suspend fun attempt(renew: suspend () -> String): String {
        lastRefusal?.let { if (refusals.isPaused) throw it }
        try {
            return renew()
        } catch (error: KindredException) {
            val outage = error as? KindredException.Unavailable
            val retryAfter = outage?.retryAfter ?: Duration.ZERO
            if (error is KindredException.Refused || outage?.isFinal == true || retryAfter.isPositive()) {
                lastRefusal = error
                refusals.record(retryAfter)
            }
            throw error
        }
    }
}

/** Pauses after each event but the first, with backoff. It starts over after twice the longest pause without one. */
internal class Throttle(private val range: ClosedRange<Duration>, private val time: TimeSource) {
    private var backoff = Backoff(range)
    private var last: TimeMark? = null
    private var pause = Duration.ZERO

    val isPaused: Boolean get() = elapsed < pause
    private val elapsed get() = last?.elapsedNow() ?: Duration.INFINITE

    fun record(atLeast: Duration = Duration.ZERO) {
        val isFirst = elapsed > range.endInclusive * 2
        if (isFirst) backoff = Backoff(range)
        pause = if (isFirst) atLeast else backoff.next(atLeast)
        last = time.markNow()
    }
}
