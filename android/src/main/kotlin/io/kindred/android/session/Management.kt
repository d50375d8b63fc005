// The changes that a device makes to its account.
package io.kindred.android.session

import com.google.protobuf.ByteString
import io.kindred.account.v1.ApproveRecoveryRequest
import io.kindred.account.v1.CancelRecoveryRequest
import io.kindred.account.v1.DeleteRequest
import io.kindred.account.v1.SignOutPrimaryRequest
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.SignOut
import io.kindred.android.UnlinkResult
import io.kindred.android.device.Client
import io.kindred.android.device.SignedRequest
import io.kindred.android.device.confirmHeaders
import io.kindred.android.device.forgetLost
import io.kindred.android.device.retryLost
import io.kindred.android.device.setAsideIfLost
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.checkCode
import io.kindred.android.encoding.isId
import io.kindred.android.encoding.parseCheckCode
import io.kindred.android.encoding.parseId
import io.kindred.android.incompleteReply
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.withAdvice
import io.kindred.session.v1.Tombstone
import io.kindred.session.v1.UnlinkOthersRequest
import io.kindred.session.v1.UnlinkReply
import io.kindred.session.v1.UnlinkRequest
import kotlinx.coroutines.sync.withLock

internal suspend fun Identity.unlink(id: String): UnlinkResult {
    val target = parseId(id, "id")
    if (target == session) {
        throw KindredException.Refused(Reason.CALLER_NOT_ALLOWED, "this device cannot unlink itself; call signOut")
    }
    val reply = sendUnlink(target, Purpose.UNLINK)
    if (!reply.hasTombstone()) return UnlinkResult.SUSPENDED
    cache {
        val kept = devicesList.filter { it.session != target }
        clearDevices().addAllDevices(kept)
    }
    return UnlinkResult.ENDED
}

private suspend fun Identity.sendUnlink(target: ByteString, purpose: Purpose): UnlinkReply {
    val request =
        SignedRequest(Methods.UNLINK, Arguments.of(account, target)) {
            UnlinkRequest.newBuilder().setProof(it).setSession(target).setHomeRegion(homeRegion)
        }
    return send(client.operation(purpose), request)
}

internal suspend fun Identity.unlinkOthers(incident: String?) {
    val request =
        SignedRequest(Methods.UNLINK_OTHERS, Arguments.of(account, session), confirmHeaders(incident)) {
            UnlinkOthersRequest.newBuilder().setProof(it).setHomeRegion(homeRegion)
        }
    val reply = send(client.operation(Purpose.UNLINK), request)
    cache { authEpoch = reply.authEpoch }
}

/** [seen] names the recovery that the owner saw, because another may have replaced it since. */
internal suspend fun Identity.approveRecovery(seen: String): Boolean {
    val operation = client.operation(Purpose.ANSWER_RECOVERY)
    val id = if (isId(seen)) parseId(seen, "recovery") else findRecovery(parseCheckCode(seen), operation)
    if (id == null) return false
    val request =
        SignedRequest(Methods.APPROVE_RECOVERY, Arguments.of(account, id)) {
            ApproveRecoveryRequest.newBuilder().setProof(it).setRecovery(id).setHomeRegion(homeRegion)
        }
    try {
        return send(operation, request).approved
    } catch (error: KindredException) {
        // The new phone may take over before a retry gets the lost reply.
        if (error is KindredException.SignedOut && error.signOut.reason == SignOut.Cause.PRIMARY_REPLACED) return true
        throw error
    }
}

private suspend fun Identity.findRecovery(code: String, operation: Operation) =
    list(operation).recovery.id.takeUnless { it.isEmpty }?.also {
        val advice =
            "the pending recovery has another check code; check the code on the new phone, " +
                "and call objectToRecovery if the request is not from there"
        if (checkCode(it) != code) throw KindredException.Refused(Reason.CODE_MISMATCH, advice)
    }

internal suspend fun Identity.objectToRecovery(recovery: String): Boolean {
    val id = parseId(recovery, "id")
    val request =
        SignedRequest(Methods.CANCEL_RECOVERY, Arguments.of(account, id)) {
            CancelRecoveryRequest.newBuilder().setProof(it).setRecovery(id).setHomeRegion(homeRegion)
        }
    return send(client.operation(Purpose.ANSWER_RECOVERY), request).cancelled
}

/** A lost session cannot be ended at the cluster, so the device only erases it. */
internal suspend fun Client.signOut(endCompanions: Boolean, incident: String?) {
    if (store.read().hasLost()) enrollment.withLock { retryLost(operation(Purpose.SIGN_OUT)) }
    try {
        endSession(endCompanions, incident)
    } catch (error: KindredException.Refused) {
        if (error.reason != Reason.SESSION_LOST || endCompanions) throw error
        enrollment.withLock {
            // The session has returned in the last moment.
            if (setAsideIfLost().hasSignedIn()) throw error
            store.update { forgetLost() }
        }
    }
}

/** After a crash or a lost reply, the session's next call finds the tombstone. */
private suspend fun Client.endSession(endCompanions: Boolean, incident: String?) {
    try {
        val me = identity()
        val headers = confirmHeaders(incident)
        if (me.isCompanion) me.signOutCompanion(endCompanions) else me.signOutPrimary(endCompanions, headers)
    } catch (error: KindredException.SignedOut) {
        if (!endCompanions || store.read().signedOut.hasEndedCompanions) return
        val advice = "this device is already signed out, and companions may remain; call signIn with endCompanions"
        throw KindredException.SignedOut(error.signOut, advice)
    }
}

private suspend fun Identity.signOutCompanion(endCompanions: Boolean) {
    val advice = "only the primary can use endCompanions; on a companion, call unlinkOthers and then signOut"
    if (endCompanions) throw KindredException.Refused(Reason.CALLER_NOT_ALLOWED, advice)
    applyOwnTombstone(listOf(sendUnlink(session, Purpose.SIGN_OUT).tombstone))
}

private suspend fun Identity.signOutPrimary(endCompanions: Boolean, headers: Map<String, String>) {
    client.store.update {
        changeSession {
            signOutEndsCompanions = endCompanions && (signOutEndsCompanions || !hasSignOutEndsCompanions())
        }
    }
    val operation = client.operation(Purpose.SIGN_OUT)
    val request =
        SignedRequest(Methods.SIGN_OUT_PRIMARY, Arguments.of(account, endCompanions), headers) {
            SignOutPrimaryRequest.newBuilder().setProof(it).setEndCompanions(endCompanions).setHomeRegion(homeRegion)
        }
    repeat(Limits.REPAIRS) {
        try {
            return applyOwnTombstone(send(operation, request).tombstonesList)
        } catch (error: KindredException) {
            if (error.reason == Reason.ACCOUNT_LOCKED) {
                throw error.withAdvice("the account is locked, so its companions must stay; omit endCompanions")
            }
            // A conflict is stored under its request id, so the next attempt is a new call.
            if (error.reason != Reason.SET_VERSION_CONFLICT) throw error
        }
    }
    throw KindredException.Unavailable(Reason.SET_VERSION_CONFLICT, "the devices keep changing; call signOut again")
}

internal suspend fun Client.deleteAccount() {
    try {
        val me = identity()
        val request =
            SignedRequest(Methods.DELETE, Arguments.of(me.account)) {
                DeleteRequest.newBuilder().setProof(it).setHomeRegion(me.homeRegion)
            }
        me.applyOwnTombstone(me.send(operation(Purpose.DELETE_ACCOUNT), request).stubsList)
    } catch (error: KindredException.SignedOut) {
        if (error.signOut.reason != SignOut.Cause.ACCOUNT_DELETED) throw error
    }
}

private suspend fun Identity.applyOwnTombstone(tombstones: List<Tombstone>) {
    if (tombstones.none { applyTombstone(it) }) throw incompleteReply("tombstone for this session")
}
