package io.kindred.android.companion

import com.google.protobuf.ByteString
import io.kindred.android.Diagnosis
import io.kindred.android.KindredException
import io.kindred.android.Pairing
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.device.Client
import io.kindred.android.device.SignedRequest
import io.kindred.android.device.Topic
import io.kindred.android.device.beginSession
import io.kindred.android.device.compressed
import io.kindred.android.device.enrollmentCall
import io.kindred.android.device.newSession
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.hex
import io.kindred.android.encoding.matchNumber
import io.kindred.android.status.LinkStep
import io.kindred.android.stored.DeviceRecord
import io.kindred.android.transport.Methods
import io.kindred.android.transport.StreamItem
import io.kindred.android.transport.fromRefusal
import io.kindred.pairing.v1.OpenTicketReply
import io.kindred.pairing.v1.WatchTicketReply
import io.kindred.pairing.v1.WatchTicketRequest
import kotlinx.coroutines.flow.catch
import kotlinx.coroutines.flow.first
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.TimeSource

/** After these, the ticket's outcome cannot be read, and a new ticket is the way forward. */
internal val TICKET_LOST: Set<Reason?> = setOf(Reason.TICKET_NOT_FOUND, Reason.NEW_TICKET)

/** Follows the ticket in [record] to its outcome, and stores that. [opened] is null for a ticket of an earlier call. */
internal class TicketWatch(
    private val client: Client,
    private val record: DeviceRecord,
    private val onPairing: suspend (Pairing) -> Unit,
    private val opened: OpenTicketReply? = null,
) {
    private val ticket = record.pairing.ticket
    private val number = matchNumber(record.key.compressed, ticket)
    private var shown: Pairing? = null
    private var region = ""

    /** An outage is waited out until the ticket expires, or for the call's timeout while its expiry is unknown. */
    private var deadline = TimeSource.Monotonic.markNow() + client.operation(Purpose.SIGN_IN).remaining

    val hasShown: Boolean get() = shown != null

    /** Returns why the ticket has ended without a link, or null. If it throws, the pairing stays stored. */
    suspend fun run(): KindredException? {
        // A proxy may hold back the first event of the watch.
        if (opened != null) showOffer(opened.qrPayload, opened.code, opened.ticketTtlMs)
        val request =
            SignedRequest(Methods.WATCH_TICKET, Arguments.of(ticket)) {
                WatchTicketRequest.newBuilder().setTicket(ticket).setProof(it)
            }
        val call = client.enrollmentCall(record.key, ByteString.EMPTY, request, topic = Topic.Ticket(ticket))
        val last = client.gateway.watch(call) { client.operation(Purpose.AWAIT_RECOVERY) }
            .catch { error ->
                if (error !is KindredException) throw error
                if (error.reason in TICKET_LOST) emit(StreamItem.Retrying(error)) else throw withStep(error)
            }
            .first { client.store.read().pairing.ticket != ticket || handle(it) }
        return finish(last)
    }

    /** Returns whether the item is the last. */
    private suspend fun handle(item: StreamItem<WatchTicketReply>): Boolean {
        if (item is StreamItem.Retrying) {
            if (item.cause.reason in TICKET_LOST) return true
            if (deadline.hasPassedNow()) throw withStep(item.cause)
        }
        if (item !is StreamItem.Message) return false
        val event = item.reply
        when {
            event.hasOffered() -> showOffer(event.offered.qrPayload, event.offered.code, event.ticketTtlMs)
            event.hasScanned() || event.hasApproved() || event.hasContested() -> showScan(event)
        }
        return event.hasLinked() || event.hasRefused()
    }

    private suspend fun showOffer(qr: String, code: String, ttlMs: Long) {
        // The ticket is past its deadline, and its refusal follows.
        if (ttlMs == 0L) return
        region = qr.substringAfter("&g=", "").substringBefore('&')
        show(Pairing(ticket.hex(), Pairing.Step.OFFERED, expiry(ttlMs), qr.ifEmpty { null }, code.ifEmpty { null }))
    }

    private suspend fun showScan(event: WatchTicketReply) {
        val needsNumber = if (event.hasScanned()) event.scanned.numberMatch else shown?.number != null
        val isApproved = event.hasApproved() || shown?.step == Pairing.Step.APPROVED
        val next = Pairing(
            ticket = ticket.hex(),
            step = if (isApproved) Pairing.Step.APPROVED else Pairing.Step.SCANNED,
            expiresAtMillis = expiry(event.ticketTtlMs),
            number = number.takeIf { needsNumber || record.pairing.terms.isCode },
            isContested = event.hasContested() || shown?.isContested == true,
        )
        show(next)
    }

    private fun expiry(ttlMs: Long) = System.currentTimeMillis() + ttlMs

    /** Each new connection repeats the current state, which the app need not draw again. */
    private suspend fun show(next: Pairing) {
        fun Pairing.content() = listOf<Any?>(step, qr, code, this.number, isContested)
        val hasChanged = next.content() != shown?.content()
        shown = next
        deadline = TimeSource.Monotonic.markNow() + (next.expiresAtMillis - System.currentTimeMillis()).milliseconds
        if (hasChanged) onPairing(next)
    }

    private suspend fun finish(last: StreamItem<WatchTicketReply>): KindredException? {
        val event = if (last is StreamItem.Message) last.reply else WatchTicketReply.getDefaultInstance()
        val refusal = when {
            event.hasRefused() -> fromRefusal(event.refused)
            last is StreamItem.Retrying && last.cause.reason in TICKET_LOST -> explainLoss(last.cause)
            else -> KindredException.Refused(Reason.TICKET_CANCELLED, "this device cancelled the pairing; link again")
        }
        // The event's token is not kept, because only a renewal tells how far this device's clock is off.
        val linked = event.linked.takeIf { event.hasLinked() }
        val session = linked?.let { newSession(it.account, it.session).setEnvelope(it.envelope) }
            ?: refusal.earlierSession()
        val stored = client.store.update {
            if (pairing.ticket != ticket) return@update
            if (session == null) clearPairing() else beginSession(session.setIsCompanion(true))
        }
        return if (stored.hasSignedIn()) null else withStep(refusal)
    }

    /** The cluster soon removes an unscanned ticket, so a device that slept past its deadline misses the expiry. */
    private fun explainLoss(error: KindredException): KindredException {
        val offer = shown?.takeIf { it.step == Pairing.Step.OFFERED }
        if (offer == null || offer.expiresAtMillis > System.currentTimeMillis()) return error
        return KindredException.Refused(Reason.TICKET_EXPIRED, "the ticket has expired; link again")
    }

    private fun withStep(error: KindredException): KindredException {
        val stage = when (shown?.step) {
            null -> Diagnosis.Stage.OPEN
            Pairing.Step.OFFERED -> Diagnosis.Stage.SCAN
            Pairing.Step.SCANNED -> Diagnosis.Stage.APPROVE
            Pairing.Step.APPROVED -> Diagnosis.Stage.LINK
        }
        error.linkStep = LinkStep(stage, region, isRequester = true)
        return error
    }
}
