package io.kindred.android

import io.kindred.android.companion.CallInLine
import io.kindred.android.device.EnrollmentLock
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.pairing.v1.OpenTicketRequest
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.Assert.assertFalse
import org.junit.Assert.assertTrue
import org.junit.Test
import kotlin.time.Duration
import kotlin.time.Duration.Companion.hours

class LineTest {
    private val lock = EnrollmentLock()

    private suspend fun keepsWaiting(metadata: Map<String, String>): Boolean {
        val call = CallInLine(PlainCall(Methods.OPEN_TICKET, OpenTicketRequest.getDefaultInstance()), lock)
        val operation = Operation(Purpose.SIGN_IN, Duration.ZERO)
        call.repair(KindredException.Unavailable(Reason.OVERLOADED, "", metadata, 1.hours), operation)
        return operation.remaining > 1.hours
    }

    @Test
    fun `a place in line postpones the deadline until another enrollment waits`(): Unit = runBlocking {
        lock.withLock {
            assertFalse(keepsWaiting(emptyMap()))
            assertTrue(keepsWaiting(mapOf("waiting" to "true")))
            launch(start = CoroutineStart.UNDISPATCHED) { lock.withLock {} }
            assertFalse(keepsWaiting(mapOf("waiting" to "true")))
        }
    }
}
