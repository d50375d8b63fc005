// The approver's side of a pairing.
package io.kindred.android.session

import com.google.protobuf.ByteString
import io.kindred.android.Diagnosis
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.LinkRequest
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.device.SignedRequest
import io.kindred.android.device.Topic
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.ScanInput
import io.kindred.android.encoding.approvalBytes
import io.kindred.android.encoding.hex
import io.kindred.android.encoding.matchNumber
import io.kindred.android.encoding.sha256
import io.kindred.android.incompleteReply
import io.kindred.android.status.LinkStep
import io.kindred.android.transport.Call
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.StreamItem
import io.kindred.pairing.v1.Approval
import io.kindred.pairing.v1.ApproveTicketReply
import io.kindred.pairing.v1.ApproveTicketRequest
import io.kindred.pairing.v1.DenyTicketReply
import io.kindred.pairing.v1.DenyTicketRequest
import io.kindred.pairing.v1.ScanTicketReply
import io.kindred.pairing.v1.ScanTicketRequest
import io.kindred.session.v1.ListSessionsReply
import io.kindred.session.v1.WatchAccountReply
import kotlinx.coroutines.flow.filterIsInstance
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.sync.Mutex
import kotlinx.coroutines.sync.withLock
import kotlinx.coroutines.withTimeoutOrNull
import kotlin.time.Duration

internal suspend fun Identity.scan(input: ScanInput): LinkRequest {
    // This refreshes the devices, for the lookalikes, and the epoch, so that the scan is signed once.
    val view = optional { list(Operation(Purpose.READ_ACCOUNT, client.gateway.optionalStep)) }
    val qr = input as? ScanInput.Qr
    val region = qr?.region ?: homeRegion
    val reply = LinkStep(Diagnosis.Stage.SCAN, region).attempt {
        when (input) {
            is ScanInput.Qr -> sendQr(input)
            is ScanInput.Code -> sendCode(input, view)
        }
    }
    if (reply.ticket.size() != Limits.ID_BYTES) throw incompleteReply("ticket")
    // The QR code's key did not pass through the cluster, so approving it binds the link to the device in view.
    val decision = Decision(this, reply, qr?.ticket ?: reply.ticket, qr?.deviceKey ?: reply.deviceKey)
    val record = record()
    val devices = record.signedIn.devicesList.map { it.toDevice(session, record.clockAheadMs) }
    return LinkRequest(decision, reply, devices, region)
}

private suspend fun Identity.sendQr(qr: ScanInput.Qr): ScanTicketReply {
    val message = ScanTicketRequest.newBuilder().setHomeRegion(homeRegion).setReference(qr.reference)
    val request = SignedRequest(Methods.SCAN_TICKET, Arguments.scan(qr)) { message.setProof(it) }
    val topic = Topic.Ticket(qr.ticket)
    client.nonces.keep(topic, qr.nonce)
    return send(client.operation(Purpose.SCAN), request, topic)
}

/**
 * A code for one account works only after its request has reached that account, and a code for any account has no
 * request. Each miss counts as a guess, so only a late request causes a repeat.
 */
private suspend fun Identity.sendCode(code: ScanInput.Code, view: ListSessionsReply?): ScanTicketReply {
    val message = ScanTicketRequest.newBuilder().setHomeRegion(homeRegion).setCode(code.letters)
    val request = SignedRequest(Methods.SCAN_TICKET, Arguments.scan(code)) { message.setProof(it) }
    val requested = awaitLinkRequest(view, client.gateway.codeRequest)
    val operation = client.operation(Purpose.SCAN)
    try {
        return send(operation, request, requested ?: Topic.Code(accountTopic))
    } catch (error: KindredException.Refused) {
        if (requested != null || error.reason != Reason.TICKET_NOT_FOUND) throw error
        val late = awaitLinkRequest(view, minOf(client.gateway.optionalStep, operation.remaining)) ?: throw error
        return send(operation, request, late)
    }
}

private suspend fun Identity.awaitLinkRequest(view: ListSessionsReply?, timeout: Duration): Topic? {
    if (view == null) return null
    val events = accountStream { view }.filterIsInstance<StreamItem.Message<WatchAccountReply>>()
    val event = optional { withTimeoutOrNull(timeout) { events.first { it.reply.hasLinkRequested() } } }
    return event?.let { Topic.Ticket(it.reply.linkRequested.ticket) }
}

/** The scan works without this step, and reports any failure that also concerns it. */
private inline fun <T> optional(step: () -> T): T? = try {
    step()
} catch (_: KindredException) {
    null
}

/** The owner's answer to one scan. Repeating an answer sends the same signed request, and gets its stored reply. */
internal class Decision(
    private val me: Identity,
    private val scanned: ScanTicketReply,
    val ticket: ByteString,
    val deviceKey: ByteString,
) {
    val number: String? = if (scanned.numberMatch) matchNumber(deviceKey, ticket) else null
    private val client = me.client
    private val lock = Mutex()

    /** The last approval that the cluster has not refused, by its unsigned terms. */
    private var approval: Pair<Approval, Call<ApproveTicketReply>>? = null
    private var denial: Call<DenyTicketReply>? = null

    suspend fun approve(envelope: ByteString, replaces: ByteString, sessionLifetimeMs: Long): String = lock.withLock {
        val operation = client.operation(Purpose.APPROVE)
        val terms = terms(envelope, replaces, sessionLifetimeMs)
        val call = approval?.takeIf { it.first == terms }?.second ?: sign(terms, envelope, operation)
        approval = terms to call
        val reply = send(call, operation) { approval = null }
        if (reply.receipt.session.isEmpty) throw incompleteReply("receipt")
        reply.receipt.session.hex()
    }

    suspend fun deny() {
        lock.withLock {
            val request =
                SignedRequest(Methods.DENY_TICKET, Arguments.of(ticket)) {
                    DenyTicketRequest.newBuilder().setProof(it).setTicket(ticket)
                }
            val call = denial ?: me.call(request, Topic.Ticket(ticket), scanned.authEpoch).also { denial = it }
            send(call, client.operation(Purpose.DENY)) { denial = null }
        }
    }

    /** A refusal may be stored under its request id, so the next answer must be a new call. */
    private suspend fun <Reply : Any> send(call: Call<Reply>, operation: Operation, onRefusal: () -> Unit): Reply =
        try {
            client.gateway.unary(call, operation)
        } catch (error: KindredException) {
            val mayHaveApplied = error is KindredException.KeyFailed || error.reason == Reason.UNREACHABLE
            if (!error.isRetryable && !mayHaveApplied) onRefusal()
            throw error
        }

    private fun terms(envelope: ByteString, replaces: ByteString, sessionLifetimeMs: Long): Approval = Approval
        .newBuilder()
        .setAccount(me.account)
        .setAuthEpoch(scanned.authEpoch)
        .setTicket(ticket)
        .setDeviceKeyHash(deviceKey.sha256())
        .setReplaces(replaces)
        .setApprover(me.session)
        .setEnvelopeHash(envelope.sha256())
        .setLifetimeMs(scanned.ticketTtlMs)
        .setSessionLifetimeMs(sessionLifetimeMs)
        .build()

    private suspend fun sign(terms: Approval, envelope: ByteString, operation: Operation): Call<ApproveTicketReply> {
        val bytes = approvalBytes(client.cluster(operation), terms)
        val signature = me.signing { client.signer.sign(me.key, bytes, operation) }
        val signed = terms.toBuilder().setSignature(signature)
        val message = ApproveTicketRequest.newBuilder().setApproval(signed).setEnvelope(envelope)
        message.number = number.orEmpty()
        val request = SignedRequest(Methods.APPROVE_TICKET, Arguments.approve(terms, number)) { message.setProof(it) }
        return me.call(request, Topic.Ticket(ticket), scanned.authEpoch)
    }
}
