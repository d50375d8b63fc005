// Uses the public API of kindred-android 0.3.0. Never edit this file.
//
// Arguments are named, and each `when` is exhaustive, so a change that would break an app fails to compile. Only
// Reason may gain values.
@file:Suppress("DEPRECATION")

package io.kindred.compatibility.v030

import io.kindred.android.Account
import io.kindred.android.AccountEvent
import io.kindred.android.Device
import io.kindred.android.DeviceDescription
import io.kindred.android.DeviceKeys
import io.kindred.android.DeviceState
import io.kindred.android.FileStorage
import io.kindred.android.HandoffStatus
import io.kindred.android.HandoffTimeouts
import io.kindred.android.Handoffs
import io.kindred.android.Incident
import io.kindred.android.Kindred
import io.kindred.android.KindredException
import io.kindred.android.LinkRequest
import io.kindred.android.Manifest
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.Recovery
import io.kindred.android.RequestContext
import io.kindred.android.ServiceStatus
import io.kindred.android.Session
import io.kindred.android.SignOut
import io.kindred.android.SignaturePrompt
import io.kindred.android.SignatureRequest
import io.kindred.android.Storage
import io.kindred.android.UnlinkResult
import kotlinx.coroutines.flow.first
import okhttp3.Interceptor
import okhttp3.OkHttpClient
import java.io.File
import java.io.IOException
import java.security.KeyPair
import java.security.KeyPairGenerator
import java.security.PrivateKey
import java.security.Signature
import java.security.spec.ECGenParameterSpec
import kotlin.time.Duration
import kotlin.time.Duration.Companion.minutes

private val description = DeviceDescription(name = "phone", appVersion = "1.0", platform = "android")

private class Keys : DeviceKeys {
    private val pairs = HashMap<String, KeyPair>()

    override fun create(alias: String): KeyPair {
        val generator = KeyPairGenerator.getInstance("EC").apply { initialize(ECGenParameterSpec("secp256r1")) }
        return generator.generateKeyPair().also { pairs[alias] = it }
    }

    override fun load(alias: String): PrivateKey? = pairs[alias]?.private

    override fun delete(alias: String) {
        pairs.remove(alias)
    }
}

private class MemoryStorage : Storage {
    private var stored: ByteArray? = null

    override suspend fun read(): ByteArray? = stored

    override suspend fun write(bytes: ByteArray) {
        stored = bytes
    }
}

private class Prompt : SignaturePrompt by SignaturePrompt({ !it.purpose.isBackground }) {
    override suspend fun confirmBackground(request: SignatureRequest): Boolean = request.purpose.isBackground
}

/** Throws if a result is not as in 0.3.0. [qr] is that of a waiting companion, and recoveries must have a long wait. */
suspend fun runProgram(url: String, account: String, qr: String, directory: File) {
    val phone = Kindred(
        url = url,
        keys = Keys(),
        storage = FileStorage(file = File(directory, "record")),
        device = description,
        http = OkHttpClient(),
        prompt = Prompt(),
        clusterId = null,
        timeout = 2.minutes,
    )
    val session = phone.signIn(account = account, ownerToken = null, endCompanions = null, confirmIncident = null)
    check(phone.state.first() == DeviceState.SignedIn(session = Session(account = account, id = session.id)))
    check(phone.resumeSignIn(confirmIncident = null, onWaiting = {}) == session)
    val headers: Map<String, String> = phone.authorize(method = "GET", url = url, nonce = null)
    check(headers["Authorization"] == "DPoP ${phone.token()}")
    check(phone.status().message.isNotEmpty())
    linkAndUnlink(phone, qr)

    val successor = Kindred(url, Keys(), MemoryStorage(), DeviceDescription("successor", "1.0"))
    successor.timeout = phone.timeout
    successor.signIn(account, onWaiting = { check(phone.approveRecovery(checkCodeOrId = it.checkCode)) })
    val ended = phone.watch().first { it is AccountEvent.SignedOut } as AccountEvent.SignedOut
    check(ended.signOut.reason == SignOut.Cause.PRIMARY_REPLACED)
    val refusal = runCatching { phone.signIn(account) { check(successor.objectToRecovery(id = it.id)) } }
    check((refusal.exceptionOrNull() as KindredException.Refused).reason == Reason.RECOVERY_OBJECTED)
    successor.signOut(endCompanions = true, confirmIncident = null)
    phone.signIn(account)
    phone.deleteAccount()
    phone.reset()
    check(phone.state.first() == DeviceState.New)
}

private suspend fun linkAndUnlink(phone: Kindred, qr: String) {
    val id: String = phone.scan(text = qr).approve(envelope = byteArrayOf(1), replaces = null)
    check(phone.account().devices.single { !it.isPrimary }.id == id)
    val handoffs: Handoffs = phone.handoffs
    val interrupted = runCatching {
        handoffs.send(
            companion = id,
            manifest = Manifest(chunks = 2, totalBytes = 9L, references = listOf(byteArrayOf(7))),
            timeouts = HandoffTimeouts(firstHeartbeat = 1.minutes, stall = null, total = 10.minutes),
            onProgress = { status: HandoffStatus -> check(status.chunks == 2) },
            sendChunk = { index: Int -> error("chunk $index") },
        )
    }
    check(interrupted.exceptionOrNull()?.message == "chunk 0")
    check(handoffs.pending().single().companion == id)
    check(handoffs.fail(companion = id, failure = "no space")?.state == HandoffStatus.State.FAILED)
    check(phone.unlink(id = id) == UnlinkResult.ENDED)
    phone.unlinkOthers(confirmIncident = null)
}

// The rest only has to compile.

fun <T> typed(vararg values: T): Int = values.size

suspend fun defaults(phone: Kindred, request: LinkRequest) {
    typed<Interceptor>(phone.interceptor(apiUrl = ""))
    typed<HandoffStatus>(phone.handoffs.send(request.approve(), Manifest(1)) {})
    typed<Any>(phone.resumeSignIn(), phone.authorize("", ""), HandoffTimeouts())
    typed<Unit>(request.deny(), phone.unlinkOthers(), phone.signOut())
}

fun LinkRequest.fields() {
    typed<String>(ticket, location)
    typed<String?>(number)
    typed<DeviceDescription>(device)
    typed<ByteArray>(deviceKey)
    typed<RequestContext?>(context)
    typed<Long>(expiresAtMillis)
    typed<Int>(companions, companionLimit)
    typed<List<Device>>(lookalikes)
}

fun SignatureRequest.fields(): Triple<Purpose, Signature?, Boolean> = Triple(purpose, signature, isFollowUp)

fun Manifest.fields(): Triple<Int, Long, List<ByteArray>> = Triple(chunks, totalBytes, references)

fun KindredException.fields(): Int {
    typed<IOException>(this)
    typed<String>(advice)
    typed<Map<String, String>>(metadata)
    typed<Boolean>(isRetryable)
    return when (this) {
        is KindredException.Unavailable -> typed<Duration>(retryAfter)
        is KindredException.SignedOut -> typed<SignOut>(signOut)
        is KindredException.IncidentOpen -> typed<Incident>(incident)
        is KindredException.PromptRefused -> typed<Purpose>(purpose)
        is KindredException.Refused, is KindredException.InvalidInput -> 0
        is KindredException.KeyFailed, is KindredException.StorageFailed -> 0
    }
}

fun AccountEvent.rebuilt(): AccountEvent = when (this) {
    is AccountEvent.Updated -> AccountEvent.Updated(account.rebuilt())
    is AccountEvent.DeviceAdded -> AccountEvent.DeviceAdded(device.rebuilt(), isApprovedHere)
    is AccountEvent.RecoveryRequested -> AccountEvent.RecoveryRequested(recovery.rebuilt())
    is AccountEvent.LinkRequested -> AccountEvent.LinkRequested(ticket, device.rebuilt(), location, expiresAtMillis)
    is AccountEvent.LinkRequestOver -> AccountEvent.LinkRequestOver(ticket)
    is AccountEvent.Reconnecting -> AccountEvent.Reconnecting(cause)
    is AccountEvent.SignedOut -> AccountEvent.SignedOut(signOut.rebuilt())
    AccountEvent.Reconnected -> this
}

fun DeviceState.rebuilt(): DeviceState = when (this) {
    is DeviceState.Recovering -> DeviceState.Recovering(account, recovery.rebuilt())
    is DeviceState.SignedIn -> DeviceState.SignedIn(session.rebuilt())
    is DeviceState.SignedOut -> DeviceState.SignedOut(signOut.rebuilt())
    DeviceState.New -> this
}

fun DeviceDescription.rebuilt(): DeviceDescription {
    typed<String>(name, appVersion, platform)
    return DeviceDescription(name, appVersion, platform)
}

fun Session.rebuilt(): Session {
    typed<String>(account, id)
    return Session(account, id)
}

fun Account.rebuilt(): Account {
    typed<List<Device>>(devices)
    typed<Int>(companionLimit)
    typed<Boolean>(isLocked)
    typed<Recovery?>(recovery)
    return Account(devices, companionLimit, isLocked, recovery)
}

fun Device.rebuilt(): Device {
    typed<String>(id)
    typed<DeviceDescription>(description)
    typed<Boolean>(isPrimary, isCurrent, isPinned)
    typed<String?>(approvedBy)
    typed<Long>(linkedAtMillis, lastSeenAtMillis)
    return Device(id, description, isPrimary, isCurrent, isPinned, approvedBy, linkedAtMillis, lastSeenAtMillis)
}

fun Recovery.rebuilt(): Recovery {
    typed<String>(id, checkCode)
    typed<DeviceDescription>(device)
    typed<Boolean>(endsCompanions)
    typed<Long>(readyAtMillis, expiresAtMillis)
    return Recovery(id, checkCode, device, endsCompanions, readyAtMillis, expiresAtMillis)
}

fun SignOut.rebuilt(): SignOut {
    typed<String>(account, message)
    typed<SignOut.Cause>(reason)
    typed<String?>(by)
    typed<Long?>(endedAtMillis)
    return SignOut(account, reason, by, endedAtMillis, message)
}

fun Incident.rebuilt(): Incident {
    typed<String>(id, message)
    return Incident(id, message)
}

fun ServiceStatus.rebuilt(): ServiceStatus {
    typed<ServiceStatus.Condition>(condition)
    typed<String>(message)
    typed<List<Incident>>(incidents)
    return ServiceStatus(condition, message, incidents)
}

fun HandoffTimeouts.rebuilt(): HandoffTimeouts {
    typed<Duration?>(firstHeartbeat, stall, total)
    return HandoffTimeouts(firstHeartbeat, stall, total)
}

fun HandoffStatus.rebuilt(): HandoffStatus {
    typed<String>(companion, source)
    typed<Long>(attempt)
    typed<HandoffStatus.State>(state)
    typed<Int>(chunks, chunksSent, chunksAcked)
    typed<HandoffStatus.Stall?>(stall)
    typed<String?>(failure)
    return HandoffStatus(companion, source, attempt, state, chunks, chunksSent, chunksAcked, stall, failure)
}

fun HandoffStatus.Stall.rebuilt(): HandoffStatus.Stall {
    typed<HandoffStatus.Party>(owner)
    typed<String>(advice)
    return HandoffStatus.Stall(owner, advice)
}

fun RequestContext.rebuilt(): RequestContext {
    typed<Boolean?>(isSameNetwork)
    typed<String?>(place, approverPlace, origin)
    return RequestContext(isSameNetwork, place, approverPlace, origin)
}

fun SignOut.Cause.isKnown(): Boolean = when (this) {
    SignOut.Cause.SELF_LOGOUT, SignOut.Cause.PRIMARY_REPLACED, SignOut.Cause.ADMIN_REVOKED,
    SignOut.Cause.ACCOUNT_DELETED, SignOut.Cause.KEY_COMPROMISED, SignOut.Cause.OTHER,
    -> true
}

fun UnlinkResult.isKnown(): Boolean = when (this) {
    UnlinkResult.ENDED, UnlinkResult.SUSPENDED,
    -> true
}

fun ServiceStatus.Condition.isKnown(): Boolean = when (this) {
    ServiceStatus.Condition.OPERATIONAL, ServiceStatus.Condition.DEGRADED, ServiceStatus.Condition.OUTAGE,
    ServiceStatus.Condition.UNKNOWN, ServiceStatus.Condition.UNREACHABLE,
    -> true
}

fun HandoffStatus.State.isKnown(): Boolean = when (this) {
    HandoffStatus.State.TRANSFERRING, HandoffStatus.State.COMPLETED, HandoffStatus.State.SKIPPED,
    HandoffStatus.State.FAILED, HandoffStatus.State.EXPIRED, HandoffStatus.State.UNKNOWN,
    -> true
}

fun HandoffStatus.Party.isKnown(): Boolean = when (this) {
    HandoffStatus.Party.SOURCE, HandoffStatus.Party.COMPANION, HandoffStatus.Party.SERVER,
    -> true
}

fun Purpose.isKnown(): Boolean = when (this) {
    Purpose.SIGN_IN, Purpose.SCAN, Purpose.APPROVE, Purpose.DENY, Purpose.UNLINK, Purpose.ANSWER_RECOVERY,
    Purpose.SIGN_OUT, Purpose.DELETE_ACCOUNT, Purpose.HANDOFF, Purpose.READ_ACCOUNT, Purpose.API_REQUEST,
    Purpose.AWAIT_RECOVERY, Purpose.HANDOFF_PROGRESS,
    -> true
}

val reasons = listOf(
    Reason.SIGNED_OUT, Reason.TICKET_NOT_FOUND, Reason.NEW_TICKET, Reason.TICKET_EXPIRED, Reason.TICKET_CANCELLED,
    Reason.TICKET_LOCKED, Reason.EPOCH_CHANGED, Reason.REQUEST_ID_REUSED, Reason.TICKET_ALREADY_USED,
    Reason.TICKET_DENIED, Reason.APPROVAL_INVALID, Reason.STEP_UP_REQUIRED, Reason.CODE_MISMATCH,
    Reason.COMPANION_LIMIT_REACHED, Reason.DEVICE_KEY_ALREADY_LINKED, Reason.SET_VERSION_CONFLICT,
    Reason.WOULD_DROP_SIBLINGS, Reason.QUARANTINED_ACTOR, Reason.INCIDENT_FROZEN, Reason.CLIENT_OUTDATED,
    Reason.RATE_LIMITED, Reason.OVERLOADED, Reason.SHARD_UNAVAILABLE, Reason.DISK_FULL, Reason.OUTCOME_UNKNOWN,
    Reason.CONNECTION_REPLACED, Reason.PROOF_INVALID, Reason.NONCE_STALE, Reason.CALLER_NOT_ALLOWED,
    Reason.ACCOUNT_EXISTS, Reason.ACCOUNT_LOCKED, Reason.SESSION_PINNED, Reason.ACCOUNT_NOT_FOUND,
    Reason.SESSION_UNKNOWN, Reason.INVALID_REQUEST, Reason.TICKET_NOT_READY, Reason.TOO_FEW_NODES,
    Reason.ACCOUNT_MOVING, Reason.UNREACHABLE, Reason.NOT_LINKED, Reason.ALREADY_LINKED, Reason.CLUSTER_MISMATCH,
    Reason.RECOVERY_OBJECTED, Reason.RECOVERY_ENDED, Reason.PROMPT_REFUSED, Reason.KEY_LOCKED, Reason.KEY_UNUSABLE,
    Reason.STORAGE_FAILED, Reason.UNKNOWN,
)
