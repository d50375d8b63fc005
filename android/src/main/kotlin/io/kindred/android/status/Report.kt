// Describes a failure for Diagnose.
package io.kindred.android.status

import io.kindred.android.DeviceDescription
import io.kindred.android.Diagnosis
import io.kindred.android.KindredException
import io.kindred.android.Reason
import io.kindred.android.device.Client
import io.kindred.status.v1.DiagnoseRequest
import io.kindred.status.v1.Stage

/** Where a link failed. Pairings are counted under the companion's app, which only a successful scan reveals. */
internal class LinkStep(
    val stage: Diagnosis.Stage,
    val region: String,
    val companion: DeviceDescription? = null,
    val isRequester: Boolean = false,
) {
    /** Runs the step, and records it in a failure. */
    suspend fun <T> attempt(work: suspend () -> T): T = try {
        work()
    } catch (error: KindredException) {
        error.linkStep = this
        throw error
    }
}

internal suspend fun Client.report(failure: KindredException?, givenStage: Diagnosis.Stage?): DiagnoseRequest.Builder {
    val record =
        try {
            store.read()
        } catch (_: KindredException.StorageFailed) {
            null
        }
    val step = failure?.linkStep
    // A storage that cannot be read may still hold a session.
    val isAboutSession = record == null || record.hasSignedIn() || failure is KindredException.SignedOut
    val stage = givenStage ?: step?.stage ?: Diagnosis.Stage.SESSION.takeIf { isAboutSession }
    val report = DiagnoseRequest.newBuilder()
    report.stage = Stage.entries.find { it.name == "STAGE_$stage" } ?: Stage.STAGE_UNSPECIFIED
    report.error = failure?.underlying?.let(::errorName) ?: if (givenStage == null) "" else "TIMEOUT"
    report.homeRegion = record?.signedIn?.homeRegion.orEmpty()
    report.region = step?.region ?: report.homeRegion
    report.scope = failure?.metadata?.get("scope").orEmpty()
    failure?.metadata?.get("policy_version")?.toLongOrNull()?.let(report::setPolicyVersion)
    val isApprover = when (stage) {
        Diagnosis.Stage.SCAN, Diagnosis.Stage.APPROVE -> !(step?.isRequester ?: record?.hasPairing() ?: false)
        Diagnosis.Stage.HISTORY -> record?.signedIn?.isCompanion != true
        else -> false
    }
    if (isApprover) report.setApproverPlatform(device.platform).setApproverAppVersion(device.appVersion)
    val counted = (if (isApprover) step?.companion else device) ?: return report
    // The cluster counts an empty value as `unknown`, but takes an empty value in a report to mean any.
    report.platform = counted.platform.ifEmpty { "unknown" }
    report.appVersion = counted.appVersion.ifEmpty { "unknown" }
    return report
}

/** An OUTCOME_UNKNOWN at a deadline has the last refusal as its cause. */
internal val KindredException.underlying: KindredException get() = (cause as? KindredException)?.underlying ?: this

internal fun errorName(failure: KindredException): String = when (failure.reason) {
    // The cluster would answer NETWORK with the advice to use another one.
    Reason.UNREACHABLE -> if (failure.isProxyFailure) Reason.OUTCOME_UNKNOWN.name else "NETWORK"

    Reason.STORAGE_FAILED -> "STORAGE"

    Reason.UNKNOWN -> failure.metadata["reason"].orEmpty()

    else -> failure.reason.name
}
