package io.kindred.android

import com.google.protobuf.ByteString
import io.kindred.android.device.RenewalLimits
import io.kindred.android.device.Verifier
import io.kindred.android.support.failure
import io.kindred.android.support.test
import io.kindred.android.transport.Call
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.android.transport.Retries
import io.kindred.status.v1.GetSummaryReply
import io.kindred.status.v1.GetSummaryRequest
import org.junit.Assert.assertEquals
import org.junit.Assert.assertFalse
import org.junit.Assert.assertTrue
import org.junit.Test
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TestTimeSource

class RenewalLimitsTest {
    private val time = TestTimeSource()
    private val limits = RenewalLimits(ByteString.EMPTY, time)

    @Test
    fun `replacements slow down, never stop, and start over after a calm period`() {
        val throttle = limits.replacements.getValue(Verifier.API)
        val renewedAt = (0 until 3600).filter {
            time += 1.seconds
            (!throttle.isPaused).also { isDue -> if (isDue) throttle.record() }
        }
        assertTrue("$renewedAt", renewedAt.count { it < 60 } <= 3 && renewedAt.size in 12..30)
        time += 11.minutes
        throttle.record()
        assertFalse(throttle.isPaused)
    }

    @Test
    fun `a refusal is repeated without a request until its backoff ends`() = test {
        val locked = KindredException.Refused(Reason.ACCOUNT_LOCKED, "")
        val limited = KindredException.Unavailable(Reason.RATE_LIMITED, "", retryAfter = 2.minutes)
        for ((error, expected) in listOf(locked to 2, limited to 1)) {
            var requests = 0
            repeat(50) {
                assertEquals(error, failure<KindredException> { limits.attempt { throw error.also { requests++ } } })
            }
            assertEquals(expected, requests)
            time += 3.minutes
            assertEquals("token", limits.attempt { "token" })
        }
    }

    @Test
    fun `futile repairs do not come in bursts`() = test {
        val plain = PlainCall(Methods.GET_SUMMARY, GetSummaryRequest.getDefaultInstance())
        val call = object : Call<GetSummaryReply> by plain {
            override suspend fun repair(error: KindredException, operation: Operation) = true
        }
        val retries = Retries(call)
        val stale = KindredException.Unavailable(Reason.NONCE_STALE, "")
        val delayed = (1..10).filter { retries.triage(stale, Operation(Purpose.SCAN, 1.minutes)) != null }
        assertEquals(listOf(6, 8, 10), delayed)
    }
}
