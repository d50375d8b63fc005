package io.kindred.android

import io.kindred.android.support.Phone
import io.kindred.android.support.newAccount
import io.kindred.android.support.test
import kotlinx.coroutines.flow.first
import org.junit.Assert.assertEquals
import org.junit.Assert.assertNotEquals
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.IOException

/** Interrupts each flow before and after every change to the storage or the key store. */
class CrashTest {
    private class Crash : Error()

    private class Fault(private val position: Int, private val isFatal: Boolean) {
        var steps = 0
        val hasStruck get() = steps > position

        /** Runs [action] into the fault, and then lets the phone work again. */
        suspend fun strike(phone: Phone, action: suspend () -> Unit) {
            phone.onStep = { if (steps++ >= position) throw if (isFatal) Crash() else IOException("no space left") }
            val error = runCatching { action() }.exceptionOrNull()
            phone.onStep = {}
            val isExpected = error is Crash || error is KindredException.StorageFailed ||
                error is KindredException.KeyFailed
            if (error != null && !(hasStruck && isExpected)) throw error
            if (isFatal) phone.restart()
        }
    }

    /** A fault kills the process, or fails every change until the app tries again. */
    private fun atEveryStep(scenario: suspend (Fault) -> Unit) = test {
        for (isFatal in listOf(true, false)) {
            var position = 0
            while (Fault(position, isFatal).also { scenario(it) }.hasStruck) position++
            assertTrue("the flow has only $position steps", position >= 8)
        }
    }

    private suspend fun checkOnlyPrimary(phone: Phone, session: Session) {
        assertEquals(listOf(session.id), phone.deviceIds())
        assertEquals(1, phone.keys.stored.size)
        assertEquals(phone.keys.stored.keys, phone.keys.signatures.toSet())
    }

    @Test
    fun registration() = atEveryStep { fault ->
        val (phone, account) = Phone() to newAccount()
        fault.strike(phone) { phone.signIn(account) }
        // With a lost key, this would be a recovery, and would have to wait.
        checkOnlyPrimary(phone, phone.signIn(account))
    }

    @Test
    fun recovery() = atEveryStep { fault ->
        val (old, phone) = Phone() to Phone()
        val account = old.signIn().account
        val seen = mutableSetOf<String>()
        suspend fun recover() = phone.kindred.signIn(account) {
            seen += it.id
            assertTrue(old.kindred.approveRecovery(it.id))
        }
        fault.strike(phone) { recover() }
        checkOnlyPrimary(phone, recover())
        assertEquals(1, seen.size)
    }

    @Test
    fun link() = atEveryStep { fault ->
        val phone = Phone()
        val tablet = Phone()
        val primary = phone.signIn().id
        val approved = mutableListOf<String>()
        suspend fun attempt() = tablet.kindred.link { pairing ->
            if (approved.isEmpty()) approved += phone.kindred.scan(checkNotNull(pairing.qr)).approve(byteArrayOf(7))
        }
        fault.strike(tablet) { attempt() }
        assertEquals(attempt().id, approved.single())
        assertEquals(listOf(primary) + approved, tablet.deviceIds())
        assertEquals(listOf<Byte>(7), tablet.kindred.envelope()?.toList())
        assertEquals(1, tablet.keys.stored.size)
    }

    @Test
    fun `sign-out`() = atEveryStep { fault ->
        val phone = Phone()
        val account = phone.signIn().account
        val alias = phone.keys.stored.keys.single()
        fault.strike(phone) { phone.kindred.signOut(endCompanions = true) }
        if (phone.kindred.state.first() is DeviceState.SignedIn) assertEquals(setOf(alias), phone.keys.stored.keys)
        phone.kindred.signOut(endCompanions = true)
        val state = phone.restart().state.first() as DeviceState.SignedOut
        assertEquals(SignOut.Cause.SELF_LOGOUT, state.signOut.reason)
        assertEquals(emptySet<String>(), phone.keys.stored.keys)
        phone.signIn(account)
        assertNotEquals(alias, phone.keys.stored.keys.single())
    }
}
