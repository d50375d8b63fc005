package io.kindred.android.transport

import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.Reason
import kotlinx.coroutines.delay
import kotlin.random.Random
import kotlin.time.Duration

/** Exponential delays, with jitter so that devices that failed together do not retry together. */
internal class Backoff(private val range: ClosedRange<Duration> = Limits.BACKOFF_MIN..Limits.BACKOFF_MAX) {
    private var ceiling = range.start

    fun next(atLeast: Duration = Duration.ZERO): Duration {
        val shortest = maxOf(ceiling / 2, atLeast)
        ceiling = minOf(ceiling * 2, range.endInclusive)
        return shortest * (1 + Random.nextDouble())
    }

    suspend fun wait(atLeast: Duration = Duration.ZERO) = delay(next(atLeast))
}

/** The retry state of one call. */
internal class Retries(private val call: Call<*>) {
    val backoff = Backoff()
    private var repairs = 0
    private var mayHaveApplied = false

    /** Returns null if the call has repaired the failure, or else the failure to wait out. Throws a final one. */
    suspend fun triage(error: KindredException, operation: Operation): KindredException.Unavailable? {
        mayHaveApplied = mayHaveApplied || error.isDoubt
        try {
            if (call.repair(error, operation) && ++repairs <= Limits.REPAIRS) return null
        } catch (outage: KindredException.Unavailable) {
            return outage.takeUnless { it.isFinal } ?: throw outage
        }
        // Once repairs have proved futile, each delay is followed by only one.
        repairs = if (repairs > Limits.REPAIRS) Limits.REPAIRS - 1 else 0
        return (error as? KindredException.Unavailable)?.takeUnless { it.isFinal } ?: throw error
    }

    /** Waits for the next attempt, or throws if the deadline leaves no time for one. */
    suspend fun waitOut(error: KindredException.Unavailable, operation: Operation) {
        // An attempt that the deadline cuts off would leave the outcome in doubt.
        val lastAttempt = if (error.metadata["waiting"] == "true") Limits.ATTEMPT_IN_LINE else Limits.BACKOFF_MIN * 2
        val available = operation.remaining - lastAttempt
        if (available <= error.retryAfter) throw atDeadline(error)
        delay(minOf(backoff.next(error.retryAfter), available))
    }

    /** The last failure must not claim that nothing happened if an earlier attempt may have taken effect. */
    private fun atDeadline(last: KindredException.Unavailable): KindredException {
        if (!mayHaveApplied || call.method in Methods.SAFE || last.isDoubt) return last
        val advice = "one attempt may have taken effect, and another was refused (${last.message})"
        return KindredException.Unavailable(Reason.OUTCOME_UNKNOWN, advice, last.metadata, last.retryAfter, last)
    }

    private val KindredException.isDoubt get() = reason == Reason.UNREACHABLE || reason == Reason.OUTCOME_UNKNOWN
}
