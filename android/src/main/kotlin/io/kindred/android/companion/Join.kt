package io.kindred.android.companion

import io.kindred.account.v1.JoinReply
import io.kindred.account.v1.JoinRequest
import io.kindred.android.KindredException
import io.kindred.android.Pairing
import io.kindred.android.Reason
import io.kindred.android.Session
import io.kindred.android.device.Client
import io.kindred.android.device.Login
import io.kindred.android.device.SignedRequest
import io.kindred.android.device.beginSession
import io.kindred.android.device.compressed
import io.kindred.android.device.enrollmentCall
import io.kindred.android.device.newSession
import io.kindred.android.device.retireKey
import io.kindred.android.encoding.Arguments
import io.kindred.android.session.toProto
import io.kindred.android.stored.PairingTerms
import io.kindred.android.transport.Call
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import kotlin.time.Duration

/** Adds this device to an account by a login. A repeat with the same key gets the same session. */
internal class Join(
    private val client: Client,
    private val login: Login,
    lifetime: Duration?,
    private val needsPrimary: Boolean = false,
) {
    enum class Outcome { JOINED, NEEDS_APPROVAL, NO_PRIMARY }

    private val account = login.account

    /** Of the ticket through which a sibling approves. */
    val terms: PairingTerms =
        pairingTerms(isCode = true, account.toStringUtf8(), lifetime).toBuilder().setIsForJoin(true).build()

    suspend fun run(onPairing: suspend (Pairing) -> Unit): Session {
        Link(client, terms, onPairing).enroll { send(it) == Outcome.JOINED }
        return client.describeSession(account)
    }

    /** The caller holds the enrollment lock. */
    suspend fun send(operation: Operation): Outcome {
        val session =
            try {
                val reply = requestWithUsableKey(operation)
                newSession(account, reply.session).setHomeRegion(reply.homeRegion).setAuthEpoch(reply.authEpoch)
            } catch (error: KindredException.Refused) {
                if (error.metadata["join"] == "approval") return Outcome.NEEDS_APPROVAL
                if (needsPrimary && error.reason == Reason.ACCOUNT_NOT_FOUND) return Outcome.NO_PRIMARY
                error.earlierSession(account) ?: throw login.explain(error)
            }
        client.store.update { beginSession(session.setIsCompanion(true)) }
        return Outcome.JOINED
    }

    /** A reply may have been lost, and its session ended since. The cluster never admits that key again. */
    private suspend fun requestWithUsableKey(operation: Operation): JoinReply = try {
        request(operation)
    } catch (error: KindredException.Unavailable) {
        if (error.tombstone == null) throw error
        client.store.update { clearRegistration().clearRecovering().retireKey() }
        request(operation)
    }

    private suspend fun request(operation: Operation): JoinReply {
        val key = client.signer.obtainKey()
        val message = JoinRequest.newBuilder().setDeviceKey(key.compressed).setDevice(client.device.toProto())
        message.setSessionLifetimeMs(terms.lifetimeMs).setNeedsPrimary(needsPrimary)
        val arguments = Arguments.join(account, key.compressed, message.device, terms.lifetimeMs)
        val request = SignedRequest(Methods.JOIN, arguments, login.headers) { message.setProof(it) }
        val signed = client.enrollmentCall(key, account, request)
        val call = object : Call<JoinReply> by signed {
            override suspend fun repair(error: KindredException, operation: Operation): Boolean {
                val ended = (error as? KindredException.Unavailable)?.tombstone
                    ?: return signed.repair(error, operation)
                throw KindredException.Unavailable(error.reason, error.advice, tombstone = ended, isFinal = true)
            }
        }
        return client.gateway.unary(call, operation)
    }
}
