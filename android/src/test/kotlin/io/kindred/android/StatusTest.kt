package io.kindred.android

import io.kindred.android.Diagnosis.Advice
import io.kindred.android.Diagnosis.Cause
import io.kindred.android.Diagnosis.SafeStep
import io.kindred.android.status.errorName
import io.kindred.android.status.localDiagnosis
import io.kindred.android.status.systemLabels
import io.kindred.android.status.toDiagnosis
import io.kindred.android.status.toSignOutWarning
import io.kindred.android.support.Phone
import io.kindred.android.support.eventually
import io.kindred.android.support.failure
import io.kindred.android.support.openTicketFrom
import io.kindred.android.support.test
import io.kindred.android.transport.fromIntermediary
import io.kindred.android.transport.fromStatus
import io.kindred.android.transport.unreachable
import io.kindred.status.v1.DiagnoseReply
import io.kindred.status.v1.DiagnoseRequest
import io.kindred.status.v1.Stage
import okio.Buffer
import org.junit.Assert.assertEquals
import org.junit.Assert.assertNull
import org.junit.Assert.assertTrue
import org.junit.Test
import java.net.UnknownHostException
import java.util.concurrent.CopyOnWriteArraySet

class StatusTest {
    @Test
    fun `the cluster diagnoses a failed approval, with both devices' apps`() = test {
        val phone = Phone().apply { signIn() }
        val request = phone.kindred.scan(openTicketFrom("http://localhost:3000"))
        request.deny()
        val error = failure<KindredException.Refused> { request.approve() }
        var report = DiagnoseRequest.getDefaultInstance()
        phone.network = { method, chain ->
            val frame = Buffer().also { chain.request().body()?.writeTo(it) }
            if (method == "Diagnose") report = DiagnoseRequest.parseFrom(frame.apply { skip(5) }.readByteArray())
            chain.proceed(chain.request())
        }
        val diagnosis = eventually { phone.kindred.diagnose(error).takeUnless { it.isLocal } }
        assertTrue("$diagnosis", diagnosis.cause != Cause.LOCAL_NETWORK && diagnosis.message.isNotEmpty())
        assertEquals(
            listOf(Stage.STAGE_APPROVE, error.reason.name, "web", "android", true),
            with(report) { listOf(stage, this.error, platform, approverPlatform, hasClockOffsetMs()) },
        )
    }

    @Test
    fun `silence gives a warning and safe steps after one attempt each, even with damaged storage`() = test {
        val phone = Phone().apply { bytes = byteArrayOf(1, 2, 3) }
        phone.goOffline()
        val steps = listOf(SafeStep.REFRESH, SafeStep.CHECK_CLOCK, SafeStep.OTHER_NETWORK)
        assertEquals(steps, phone.kindred.diagnose().steps)
        assertEquals(ServiceStatus.Condition.UNREACHABLE, phone.kindred.signOutWarning()?.status?.condition)
        assertEquals(2, phone.requests.size)
    }

    @Test
    fun `the fallback blames the network only on evidence`() {
        fun check(cause: Cause, error: KindredException, isOffline: Boolean = false) {
            val diagnosis = localDiagnosis(null, error, isOffline, null)
            assertEquals(cause, diagnosis.cause)
            assertEquals(Advice.KEEP_SESSION, diagnosis.advice.first())
            assertEquals(cause == Cause.LOCAL_NETWORK, Advice.SWITCH_NETWORK in diagnosis.advice)
            val isSilence = cause != Cause.SERVER && error.reason == Reason.UNREACHABLE
            assertEquals(isSilence, SafeStep.OTHER_NETWORK in diagnosis.steps)
        }
        check(Cause.UNKNOWN, unreachable("", "", UnknownHostException()))
        check(Cause.LOCAL_NETWORK, unreachable("", ""), isOffline = true)
        check(Cause.SERVER, fromIntermediary("", 502), isOffline = true)
        check(Cause.UNKNOWN, fromIntermediary("", 403))
        check(Cause.SERVER, KindredException.Unavailable(Reason.SHARD_UNAVAILABLE, ""))
        check(Cause.SERVER, KindredException.Unavailable(Reason.OVERLOADED, ""))
        check(Cause.UNKNOWN, KindredException.Unavailable(Reason.RATE_LIMITED, "", mapOf("scope" to "address")))
        check(Cause.UNKNOWN, KindredException.Refused(Reason.CALLER_NOT_ALLOWED, ""))
    }

    @Test
    fun `without a diagnosis from the cluster, a refusal explains itself`() = test {
        val phone = Phone().apply { goOffline() }
        suspend fun check(cause: Cause, error: KindredException) {
            val diagnosis = phone.kindred.diagnose(error)
            assertEquals(listOf(cause, emptyList<SafeStep>()), listOf(diagnosis.cause, diagnosis.steps))
            assertEquals(error.isRetryable, Advice.WAIT in diagnosis.advice)
            assertTrue(diagnosis.message, "its own words" in diagnosis.message)
        }
        val diskFull = KindredException.Unavailable(Reason.DISK_FULL, "its own words")
        check(Cause.SERVER, diskFull)
        check(Cause.SERVER, KindredException.Unavailable(Reason.OUTCOME_UNKNOWN, "", cause = diskFull))
        check(Cause.UNKNOWN, KindredException.Refused(Reason.PROOF_INVALID, "its own words"))
        check(Cause.LOCAL_STATE, KindredException.Refused(Reason.CODE_MISMATCH, "its own words"))
        check(Cause.LOCAL_STATE, KindredException.Refused(Reason.TICKET_EXPIRED, "its own words"))
    }

    @Test
    fun `a proxy's failure is not one of the network`() {
        assertEquals("OUTCOME_UNKNOWN", errorName(fromIntermediary("", 502)))
        val status = mapOf("grpc-status" to "14", "grpc-message" to "no healthy upstream")
        val advice = fromStatus("", status::get)?.advice.orEmpty()
        assertTrue(advice, advice.endsWith("no healthy upstream); try again later"))
    }

    @Test
    fun `every value of a reply has a name, and newer ones are skipped`() {
        val reply = DiagnoseReply.newBuilder().addAllAdviceValue(0..99).addAllStepsValue(0..99)
        val diagnoses = (1..99).map { reply.setCauseValue(it).build().toDiagnosis(null) }
        assertEquals(Cause.entries, diagnoses.map { it.cause }.distinct())
        assertEquals(Advice.entries, diagnoses[0].advice)
        assertEquals(SafeStep.entries, diagnoses[0].steps)
    }

    @Test
    fun `a status warns only of trouble`() {
        val calm = ServiceStatus(ServiceStatus.Condition.UNKNOWN, "", emptyList())
        assertNull(calm.toSignOutWarning())
        val degraded = calm.copy(condition = ServiceStatus.Condition.DEGRADED)
        assertEquals(degraded, degraded.toSignOutWarning()?.status)
    }

    @Test
    fun `without a status from the cluster, the warning says only what the device saw`() = test {
        val phone = Phone().apply { goOffline() }
        suspend fun problem() = phone.kindred.signOutWarning()?.message?.substringBefore('.')
        assertEquals("This device gets no answer", problem())
        phone.network = { _, _ -> throw fromIntermediary("", 502) }
        assertEquals("A proxy cannot reach the service", problem())
    }

    @Test
    fun `every call has the app and the last valid labels`() = test {
        val phone = Phone()
        phone.kindred.labels = mapOf("os" to "tv", "os_version" to "9", "channel" to "β &=\n")
        val invalid = listOf("A" to "1", "a".repeat(25) to "1", "a" to "", "a" to "é".repeat(33)).map { mapOf(it) }
        for (labels in invalid + listOf((1..5).associate { "a$it" to "1" })) {
            failure<KindredException.InvalidInput> { phone.kindred.labels = labels }
        }
        val sent = CopyOnWriteArraySet<String>()
        phone.network = { _, chain ->
            sent += with(chain.request()) { "${header("kindred-app")} ${header("kindred-labels")}" }
            chain.proceed(chain.request())
        }
        phone.signIn()
        phone.deviceIds()
        assertEquals(setOf("android/1.0%20%28%CE%B2%29 os=tv&os_version=9&channel=%CE%B2%20%26%3D%0A"), sent)
    }

    @Test
    fun `the system's labels have its major version`() {
        val properties = mapOf("os.name" to "Mac OS X", "os.version" to "14.2")
        assertEquals(mapOf("os" to "android", "os_version" to "8"), systemLabels("8.1.0", properties::get))
        assertEquals(mapOf("os" to "macos", "os_version" to "14"), systemLabels(null, properties::get))
        assertTrue(systemLabels(null) { null }.isEmpty())
    }
}
