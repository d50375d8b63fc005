package io.kindred.android

import io.kindred.android.support.DEADLINE
import io.kindred.android.support.Program
import io.kindred.android.support.json
import io.kindred.android.support.newDirectory
import io.kindred.android.support.test
import io.kindred.android.support.text
import io.kindred.conformance.FileKeys
import kotlinx.coroutines.flow.first
import org.junit.Assert.assertEquals
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.File
import java.nio.file.Files
import java.nio.file.attribute.PosixFilePermission

/** What each release of the library stored still opens. */
class CompatibilityTest {
    private val directory = newDirectory()

    @Test
    fun `devices stored by 0_3_0 continue where they were`() = test {
        startReleased("0.3.0").use { dev -> assertDevicesContinue(dev.field("url")) }
    }

    @Test
    fun `devices stored by 0_4_0 continue where they were`() = test {
        startReleased("0.4.0").use { dev ->
            val url = dev.field("url")
            assertDevicesContinue(url)
            val joined = open(url, "joined")
            val session = (joined.state.first() as DeviceState.SignedIn).session
            assertEquals("ken" to sessionOf("joined"), session.account to session.id)
            assertEquals(session.id, joined.account().devices.single().id)
        }
    }

    private suspend fun assertDevicesContinue(url: String) {
        val old = open(url, "signed-in")
        val id = sessionOf("signed-in")
        assertEquals(DeviceState.SignedIn(Session("frank", id)), old.state.first())
        assertEquals(id, old.account().devices.single().id)

        val successor = open(url, "recovering")
        val recovery = (successor.state.first() as DeviceState.Recovering).recovery
        assertEquals(expected("recovering").text("checkCode"), recovery.checkCode)
        assertTrue(old.approveRecovery(recovery.checkCode))
        assertEquals(successor.resumeSignIn().id, successor.account().devices.single().id)

        val signedOut = open(url, "signed-out")
        val signOut = (signedOut.state.first() as DeviceState.SignedOut).signOut
        assertEquals(SignOut.Cause.SELF_LOGOUT, signOut.reason)
        assertEquals("grace", signedOut.signIn(signOut.account) { error("the sign-in has to wait") }.account)
    }

    private fun startReleased(release: String): Program {
        File("../tests/fixtures/$release").copyRecursively(directory)
        val data = File(directory, "cluster")
        // Git does not keep the file's mode.
        Files.setPosixFilePermissions(File(data, "key-encryption-key").toPath(), setOf(PosixFilePermission.OWNER_READ))
        return Program("dev", "--port", "0", "--output", "json", "--log", "error", "--data", data.path)
    }

    private fun expected(device: String) = json(File(directory, "expected/android-$device.json").readText())

    private fun sessionOf(device: String) =
        expected(device).getAsJsonObject("ok").getAsJsonArray("sessions").single().asString

    private fun open(url: String, device: String): Kindred {
        val stored = File(directory, "android/$device")
        val storage = FileStorage(File(stored, "record"))
        return Kindred(url, FileKeys(stored), storage, DeviceDescription(device, "1.0"), timeout = DEADLINE)
    }
}
