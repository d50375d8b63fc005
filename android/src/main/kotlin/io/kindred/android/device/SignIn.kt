package io.kindred.android.device

import com.google.protobuf.ByteString
import io.kindred.account.v1.RegisterRequest
import io.kindred.account.v1.StartRecoveryRequest
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.Recovery
import io.kindred.android.Session
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.isHeaderWord
import io.kindred.android.encoding.randomId
import io.kindred.android.encoding.utf8
import io.kindred.android.incompleteReply
import io.kindred.android.invalid
import io.kindred.android.session.Identity
import io.kindred.android.session.toProto
import io.kindred.android.stored.DeviceRecord
import io.kindred.android.stored.StoredKey
import io.kindred.android.stored.StoredRecovery
import io.kindred.android.stored.StoredRegistration
import io.kindred.android.stored.StoredSession
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.withAdvice
import io.kindred.session.v1.DeviceProof
import kotlinx.coroutines.sync.withLock

/** What a phone does after the app's own login, whether or not the account exists. */
internal class SignIn(
    private val client: Client,
    accountId: String,
    ownerToken: String?,
    private val endCompanions: Boolean?,
    confirmIncident: String?,
) {
    private val store = client.store
    private val account = accountId.utf8()
    private val jwt = ownerToken.orEmpty().trim { it.isWhitespace() || it == '\ufeff' }
    private val ownerHeaders = if (jwt.isEmpty()) emptyMap() else mapOf("Authorization" to "Bearer $jwt")
    private val completion = RecoveryCompletion(client, confirmIncident)

    init {
        if (account.size() !in 1..Limits.ACCOUNT_BYTES) throw invalid("account", "1 to ${Limits.ACCOUNT_BYTES} bytes")
        if (jwt.isNotEmpty() && !isHeaderWord(jwt)) throw invalid("ownerToken", "a JWT in compact form")
    }

    suspend fun run(onWaiting: suspend (Recovery) -> Unit): Session {
        val operation = client.enrollment.withLock { client.operation(Purpose.SIGN_IN).also { start(it) } }
        return completion.await(account, operation, onWaiting)
    }

    /** Stores the session, or the recovery to wait for. */
    private suspend fun start(operation: Operation) {
        val record = refresh(operation)
        if (record.hasSignedIn()) return
        val recovering = record.recovering
        val isSameChoice = endCompanions == null || endCompanions == recovering.pending.endCompanions
        if (recovering.account == account && isSameChoice) return
        client.cluster(operation)
        val key = client.signer.obtainKey()
        try {
            register(key, operation)
        } catch (error: KindredException.Refused) {
            if (jwt.isEmpty() && error.metadata["credential"] == "owner_token") {
                throw error.withAdvice("the gateway needs the user's login; pass its JWT as ownerToken")
            }
            if (error.reason != Reason.ACCOUNT_EXISTS || "deleted" in error.metadata) throw error
            return recover(key, operation)
        }
        // The stored reply to an earlier Register may name a session that has ended since.
        if (record.registration.account == account) start(operation)
    }

    /** The stored session or recovery may have ended while the app was closed, and may be why the user logged in. */
    private suspend fun refresh(operation: Operation): DeviceRecord {
        val record = store.update {}
        // A renewal takes two round trips: GetNonce and RenewToken.
        val renewal = operation.step(client.gateway.optionalStep * 2)
        try {
            if (record.hasSignedIn()) Identity(client, record).tokens.renewNow(renewal)
            if (record.hasRecovering()) completion.check(record.key, record.recovering.account, operation)
        } catch (_: KindredException.SignedOut) {
            // The tombstone is stored, so this sign-in gets a new key.
        } catch (error: KindredException.Unavailable) {
            // Without an answer, a session counts as live.
            if (!record.hasSignedIn()) throw error
        } catch (error: KindredException.Refused) {
            val isUnusable = error.reason == Reason.CLUSTER_MISMATCH || error.reason == Reason.PROOF_INVALID
            if (isUnusable || store.read().hasRecovering()) throw error
        }
        return store.read()
    }

    private suspend fun register(key: StoredKey, operation: Operation) {
        // If an earlier call created the account, only its exact repeat gets the session.
        val fresh = StoredRegistration.newBuilder().setAccount(account).setRequestId(randomId())
        fresh.device = client.device.toProto()
        val intent = store.update { if (registration.account != account) setRegistration(fresh) }.registration
        val message = RegisterRequest.newBuilder().setAccount(account).setDeviceKey(key.compressed)
        val request =
            SignedRequest(Methods.REGISTER, Arguments.register(account, key.compressed, intent.device), ownerHeaders) {
                message.setDevice(intent.device).setProof(it)
            }
        try {
            val reply = client.gateway.unary(client.enrollmentCall(key, account, request, intent.requestId), operation)
            store.storeSession(account, reply.session, reply.homeRegion, reply.authEpoch)
        } catch (error: KindredException.Refused) {
            // The id may be free after a deletion, and a repeat of this request could get the stored refusal.
            if (error.reason == Reason.ACCOUNT_EXISTS) store.update { clearRegistration() }
            throw error
        }
    }

    private suspend fun recover(key: StoredKey, operation: Operation) {
        val device = client.device.toProto()
        val message = StartRecoveryRequest.newBuilder().setDeviceKey(key.compressed).setDevice(device)
        message.endCompanions = endCompanions ?: false
        val arguments = Arguments.startRecovery(account, key.compressed, device, message.endCompanions)
        val request = SignedRequest(Methods.START_RECOVERY, arguments, ownerHeaders) { message.setProof(it) }
        try {
            val reply = client.gateway.unary(client.enrollmentCall(key, account, request), operation)
            if (!reply.hasRecovery()) throw incompleteReply("recovery")
            val started = StoredRecovery.newBuilder().setAccount(account).setPending(reply.recovery)
            store.update { setRecovering(started.setReceivedAtMs(System.currentTimeMillis())) }
        } catch (error: KindredException.Refused) {
            when (error.reason) {
                // The account was deleted meanwhile, or a disaster recovery lost it. Register succeeds, or says which.
                Reason.ACCOUNT_NOT_FOUND -> register(key, operation)

                // An earlier call may have made this key the primary, although its reply was lost.
                Reason.DEVICE_KEY_ALREADY_LINKED -> completion.check(key, account, operation)

                else -> throw error
            }
        }
    }
}

/** A call by a key that has no session yet. */
internal fun <Reply : Any> Client.enrollmentCall(
    key: StoredKey,
    account: ByteString,
    request: SignedRequest<Reply>,
    requestId: ByteString = randomId(),
): SignedCall<Reply> {
    val caller = DeviceProof.newBuilder().setAccount(account).setRequestId(requestId).build()
    return SignedCall(this, key, caller, Topic.Account(account), request)
}

internal suspend fun Store.storeSession(account: ByteString, id: ByteString, homeRegion: String, authEpoch: Long) {
    if (id.size() != Limits.ID_BYTES) throw incompleteReply("session")
    val session = StoredSession.newBuilder().setAccount(account).setId(id).setHomeRegion(homeRegion)
    update { clearRegistration().setSignedIn(session.setAuthEpoch(authEpoch)) }
}
