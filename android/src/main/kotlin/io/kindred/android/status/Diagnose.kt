// Asks the cluster whether a failure is this device's or the service's.
package io.kindred.android.status

import io.kindred.android.Diagnosis
import io.kindred.android.Diagnosis.Advice
import io.kindred.android.Diagnosis.Cause
import io.kindred.android.Diagnosis.SafeStep
import io.kindred.android.KindredException
import io.kindred.android.Reason
import io.kindred.android.transport.Gateway
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.status.v1.DiagnoseReply
import io.kindred.status.v1.DiagnoseRequest

/** A code that was mistyped, or used too late or twice. */
private val SLIPS =
    setOf(
        Reason.CODE_MISMATCH,
        Reason.TICKET_ALREADY_USED,
        Reason.TICKET_CANCELLED,
        Reason.TICKET_EXPIRED,
        Reason.TICKET_LOCKED,
        Reason.TICKET_NOT_FOUND,
    )

/** These limits are no evidence against either side: a gateway that does not trust its proxy sees one address. */
private val CALLER_SCOPES = setOf("account", "address", "device")

/** For the failures whose cause only the device knows. The cluster's figures would advise it to wait. */
internal fun diagnoseCredentials(reason: Reason?): Diagnosis? {
    fun local(cause: Cause, advice: Advice, message: String) = Diagnosis(
        cause = cause,
        message = message,
        advice = listOf(advice),
        steps = emptyList(),
        incidents = emptyList(),
        isPartial = true,
        isLocal = true,
        clockAheadMillis = null,
    )

    val lost = "The service no longer knows this device. Link it, or sign in again."
    val mismatch = "This device was set up for another service. Start over only if that service no longer exists."
    return when (reason) {
        Reason.SESSION_LOST -> local(Cause.LOCAL_STATE, Advice.RELINK, lost)
        Reason.CLUSTER_MISMATCH -> local(Cause.UNKNOWN, Advice.KEEP_SESSION, mismatch)
        else -> null
    }
}

/** Makes a single attempt at each of its two calls. */
internal suspend fun Gateway.diagnose(
    failure: KindredException?,
    report: DiagnoseRequest.Builder,
    isOffline: Boolean,
    operation: Operation,
): Diagnosis {
    var summary: Summary? = null
    return try {
        summary = summaryIfAllowed(operation)
        summary?.let { report.clockOffsetMs = it.clockAheadMs }
        once(PlainCall(Methods.DIAGNOSE, report.build()), operation).toDiagnosis(summary)
    } catch (error: KindredException) {
        localDiagnosis(failure, error, isOffline, summary)
    }
}

/** The gateway's allow list may have Diagnose alone. */
private suspend fun Gateway.summaryIfAllowed(operation: Operation): Summary? = try {
    summary(operation)
} catch (error: KindredException.Refused) {
    if (error.reason == Reason.CALLER_NOT_ALLOWED) null else throw error
}

/** A newer cluster may send values that this library has no name for. */
internal fun DiagnoseReply.toDiagnosis(summary: Summary?) = Diagnosis(
    cause = Cause.entries.find { cause.name == "CAUSE_$it" } ?: Cause.UNKNOWN,
    message = message,
    advice = adviceList.mapNotNull { sent -> Advice.entries.find { sent.name == "ADVICE_$it" } },
    steps = stepsList.mapNotNull { sent -> SafeStep.entries.find { sent.name == "SAFE_STEP_$it" } },
    subject = subject.ifEmpty { null },
    device = Diagnosis.Party.entries.find { it.name.lowercase() == device },
    evidence = evidenceList.map {
        with(it) { Diagnosis.Evidence(dimension, value, attempts, failures, otherAttempts, otherFailures, score) }
    },
    incidents = incidentsList.map { it.toIncident() },
    isPartial = isPartial,
    isLocal = false,
    clockAheadMillis = summary?.clockAheadMs,
)

/** [error] is the failure of the diagnosis itself. It counts only if [failure] is mere silence. */
internal fun localDiagnosis(
    failure: KindredException?,
    error: KindredException,
    isOffline: Boolean,
    summary: Summary?,
): Diagnosis {
    val refusal = failure?.underlying?.takeIf { it.reason != Reason.UNREACHABLE }
        ?: error.takeIf { it.isRetryable && it.reason != Reason.UNREACHABLE }
    val (cause, message) = refusal?.let(::refusalCause) ?: silenceCause(error, isOffline)
    val steps =
        when {
            // A refusal names its own cause, which no other network or clock would change.
            refusal != null || cause == Cause.SERVER -> emptyList()

            cause == Cause.LOCAL_NETWORK -> listOf(SafeStep.OTHER_NETWORK)

            error.reason != Reason.UNREACHABLE -> listOf(SafeStep.REFRESH)

            else -> listOf(SafeStep.REFRESH, SafeStep.CHECK_CLOCK, SafeStep.OTHER_NETWORK)
        }
    val next = if (cause == Cause.LOCAL_NETWORK) Advice.SWITCH_NETWORK else Advice.WAIT
    return Diagnosis(
        cause = cause,
        message = message,
        advice = listOfNotNull(Advice.KEEP_SESSION, next.takeIf { refusal == null || refusal.isRetryable }),
        steps = steps,
        incidents = summary?.status?.incidents.orEmpty(),
        isPartial = true,
        isLocal = true,
        clockAheadMillis = summary?.clockAheadMs,
    )
}

private fun refusalCause(refusal: KindredException): Pair<Cause, String> {
    val cause =
        when {
            refusal.reason in SLIPS -> Cause.LOCAL_STATE
            refusal is KindredException.Unavailable && refusal.metadata["scope"] !in CALLER_SCOPES -> Cause.SERVER
            else -> Cause.UNKNOWN
        }
    return cause to "The call failed (${refusal.message})."
}

/** A failed lookup, connection or TLS handshake is no evidence against the network: an outage looks the same. */
private fun silenceCause(error: KindredException, isOffline: Boolean): Pair<Cause, String> {
    val httpStatus = error.metadata["http_status"]
    return when {
        error.reason != Reason.UNREACHABLE -> Cause.UNKNOWN to "The service gave no diagnosis."
        error.isProxyFailure -> Cause.SERVER to NO_UPSTREAM
        httpStatus != null -> Cause.UNKNOWN to "Something other than the service answered, with HTTP $httpStatus."
        isOffline -> Cause.LOCAL_NETWORK to "This device is offline."
        else -> Cause.UNKNOWN to NO_GATEWAY
    }
}
