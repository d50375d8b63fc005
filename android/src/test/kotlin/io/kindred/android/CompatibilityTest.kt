package io.kindred.android

import io.kindred.android.support.Cluster
import io.kindred.android.support.DEADLINE
import io.kindred.android.support.Program
import io.kindred.android.support.json
import io.kindred.android.support.newAccount
import io.kindred.android.support.newDirectory
import io.kindred.android.support.test
import io.kindred.android.support.text
import io.kindred.compatibility.v030.runProgram
import io.kindred.conformance.FileKeys
import kotlinx.coroutines.flow.first
import org.junit.Assert.assertEquals
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.File
import java.nio.file.Files
import java.nio.file.attribute.PosixFilePermission

/** What release 0.3.0 stored still opens, and a program written against it still runs. */
class CompatibilityTest {
    private val directory = newDirectory()

    @Test
    fun `the released program runs`() = test {
        Cluster.companion { runProgram(Cluster.url, newAccount(), it.field("qr"), directory) }
    }

    @Test
    fun `stored devices continue where they were`() = test {
        startReleased().use { dev ->
            val url = dev.field("url")
            val old = open(url, "signed-in")
            val id = expected("signed-in").getAsJsonObject("ok").getAsJsonArray("sessions").single().asString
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
    }

    private fun startReleased(): Program {
        File("../tests/fixtures/0.3.0").copyRecursively(directory)
        val data = File(directory, "cluster")
        // Git does not keep the file's mode.
        Files.setPosixFilePermissions(File(data, "key-encryption-key").toPath(), setOf(PosixFilePermission.OWNER_READ))
        return Program("dev", "--port", "0", "--output", "json", "--log", "error", "--data", data.path)
    }

    private fun expected(device: String) = json(File(directory, "expected/android-$device.json").readText())

    private fun open(url: String, device: String): Kindred {
        val stored = File(directory, "android/$device")
        val storage = FileStorage(File(stored, "record"))
        return Kindred(url, FileKeys(stored), storage, DeviceDescription(device, "1.0"), timeout = DEADLINE)
    }
}
