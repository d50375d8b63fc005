package io.kindred.android

import io.kindred.android.session.serverStall
import io.kindred.android.support.Phone
import io.kindred.android.support.failure
import io.kindred.android.support.refuse
import io.kindred.android.support.test
import okhttp3.Interceptor
import org.junit.Assert.assertEquals
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.IOException
import java.util.concurrent.atomic.AtomicBoolean
import kotlin.time.Duration.Companion.seconds

/** The server's reason reaches the user, also at a deadline. */
class RefusalsTest {
    /** Refuses the first attempt, and holds the next one beyond the deadline. */
    private fun Phone.refuseThenHold(refused: String) {
        val isFirst = AtomicBoolean(true)
        kindred.timeout = 5.seconds
        network = { method, chain ->
            when {
                method != refused -> chain.proceed(chain.request())
                isFirst.getAndSet(false) -> chain.refuse("DISK_FULL")
                else -> chain.holdUntilCancelled()
            }
        }
    }

    private fun Interceptor.Chain.holdUntilCancelled(): Nothing {
        while (!call().isCanceled) Thread.sleep(20)
        throw IOException("cancelled")
    }

    @Test
    fun `a link whose last attempt is cut off ends with the refusal`() = test {
        val tablet = Phone().apply { refuseThenHold("OpenTicket") }
        assertEquals("DISK_FULL: its own words", failure<KindredException> { tablet.kindred.link {} }.message)
    }

    @Test
    fun `a change whose last attempt is cut off stays in doubt, and names the refusal`() = test {
        val phone = Phone().apply { refuseThenHold("Register") }
        val error = failure<KindredException> { phone.signIn() }
        assertEquals(Reason.OUTCOME_UNKNOWN, error.reason)
        assertTrue(error.advice, "DISK_FULL: its own words" in error.advice)
    }

    @Test
    fun `a refusal of an earlier call does not explain silence`() = test {
        val tablet = Phone().apply { refuseThenHold("OpenTicket") }
        failure<KindredException> { tablet.kindred.link {} }
        assertEquals(Reason.UNREACHABLE, failure<KindredException> { tablet.kindred.link {} }.reason)
    }

    @Test
    fun `the stall of a handoff names the refusal`() {
        val stall = serverStall(KindredException.Unavailable(Reason.DISK_FULL, "its own words"))
        assertTrue(stall.advice, "DISK_FULL: its own words" in stall.advice)
    }
}
