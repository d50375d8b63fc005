package io.kindred.android.status

import io.kindred.android.Incident
import io.kindred.android.IncidentUpdate
import io.kindred.android.KindredException
import io.kindred.android.Reason
import io.kindred.android.ServiceStatus
import io.kindred.android.SignOutWarning
import io.kindred.android.transport.Gateway
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.status.v1.Condition
import io.kindred.status.v1.GetSummaryRequest
import io.kindred.status.v1.IncidentNotice

internal const val NO_GATEWAY = "This device gets no answer. The cause may be its network or the service."
internal const val NO_UPSTREAM = "A proxy cannot reach the service."
private const val NO_CLUSTER = "The gateway answers, but it cannot reach the service behind it."

/** Whether a proxy has answered, so that the device's network works. */
internal val KindredException.isProxyFailure get() = metadata["http_status"] in setOf("500", "502", "503", "504")

internal class Summary(val status: ServiceStatus, val clockAheadMs: Long)

/** Makes a single attempt, because a call that reports on an outage must not add to it. */
internal suspend fun Gateway.summary(operation: Operation): Summary {
    val sentAt = System.currentTimeMillis()
    val reply = once(PlainCall(Methods.GET_SUMMARY, GetSummaryRequest.getDefaultInstance()), operation)
    // The server read its clock at some moment of the round trip. The nearest one never mistakes delay for offset.
    val nearest = minOf(maxOf(reply.serverTimeMs, sentAt), System.currentTimeMillis())
    val status = ServiceStatus(
        reply.condition.toModel(),
        reply.message,
        reply.incidentsList.map { it.toIncident() },
        ServiceStatus.Components(reply.linking.toModel(), reply.history.toModel(), reply.sessions.toModel()),
        reply.incidentUpdatesList.map { IncidentUpdate("${it.incident}", it.wallMs, it.message) },
    )
    return Summary(status, nearest - reply.serverTimeMs)
}

internal suspend fun Gateway.serviceStatus(operation: Operation): ServiceStatus = try {
    summary(operation).status
} catch (error: KindredException.Unavailable) {
    val message =
        when (error.reason) {
            Reason.UNREACHABLE -> if (error.isProxyFailure) NO_UPSTREAM else NO_GATEWAY
            Reason.SHARD_UNAVAILABLE -> NO_CLUSTER
            else -> throw error
        }
    ServiceStatus(ServiceStatus.Condition.UNREACHABLE, message, emptyList())
}

/** Only a working service can replace a session that has ended, so any trouble is a reason to wait. */
internal fun ServiceStatus.toSignOutWarning(): SignOutWarning? {
    val isCalm = condition == ServiceStatus.Condition.OPERATIONAL || condition == ServiceStatus.Condition.UNKNOWN
    if (isCalm && incidents.isEmpty()) return null
    val problem = if (condition == ServiceStatus.Condition.UNREACHABLE) message else "The service has problems."
    return SignOutWarning("$problem If you sign out now, you may not be able to sign in again soon.", this)
}

internal fun IncidentNotice.toIncident() = Incident("$id", message)

private fun Condition.toModel() = when (this) {
    Condition.CONDITION_OPERATIONAL -> ServiceStatus.Condition.OPERATIONAL
    Condition.CONDITION_DEGRADED -> ServiceStatus.Condition.DEGRADED
    Condition.CONDITION_OUTAGE -> ServiceStatus.Condition.OUTAGE
    else -> ServiceStatus.Condition.UNKNOWN
}
