package io.kindred.android

import io.kindred.android.support.Phone
import io.kindred.android.support.failure
import io.kindred.android.support.refuse
import io.kindred.android.support.test
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.android.transport.Retries
import io.kindred.pairing.v1.OpenTicketRequest
import org.junit.Assert.assertEquals
import org.junit.Test
import kotlin.time.Duration.Companion.hours
import kotlin.time.Duration.Companion.seconds

class LineTest {
    private val waiting = mapOf("waiting" to "true")

    private class Shown : Exception()

    @Test
    fun `a link in line keeps to its deadline, and the next one uses the same key`() = test {
        val tablet = Phone()
        tablet.network = { method, chain ->
            if (method == "OpenTicket") chain.refuse("OVERLOADED", waiting, 1.hours) else chain.proceed(chain.request())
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
