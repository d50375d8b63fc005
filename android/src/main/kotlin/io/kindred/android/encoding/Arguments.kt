package io.kindred.android.encoding

import com.google.protobuf.ByteString
import io.kindred.handoff.v1.BeginHandoffRequest
import io.kindred.pairing.v1.Approval
import io.kindred.pairing.v1.Method
import io.kindred.pairing.v1.OpenTicketRequest
import io.kindred.session.v1.Device

/** The hash of each method's signed arguments, in the order of docs/reference/encoding.md. */
internal object Arguments {
    /** For the methods whose arguments are the fields of the request, as they are. */
    fun of(vararg fields: Any): ByteString = canonical("kindred/arguments/v1", fields.asList()).sha256()

    fun register(account: ByteString, key: ByteString, device: Device) =
        of(account, key, device.platform, device.appVersion, device.displayName)

    fun startRecovery(account: ByteString, key: ByteString, device: Device, endCompanions: Boolean) =
        of(account, key, device.platform, device.appVersion, device.displayName, endCompanions)

    fun join(account: ByteString, key: ByteString, device: Device, sessionLifetimeMs: Long) =
        of(account, key, device.platform, device.appVersion, device.displayName, sessionLifetimeMs)

    fun openTicket(request: OpenTicketRequest): ByteString = with(request) {
        val device = requester.device
        val fields = arrayOf<Any>(deviceKey, device.platform, device.appVersion, device.displayName, requester.location)
        val code = if (method == Method.CODE) arrayOf<Any>("code", account) else emptyArray()
        of(*fields, *code, *unlessZero(sessionLifetimeMs))
    }

    fun scan(input: ScanInput) = when (input) {
        is ScanInput.Qr -> of(input.reference)
        is ScanInput.Code -> of(ByteString.EMPTY, input.letters)
    }

    fun approve(approval: Approval, number: String?) = with(approval) {
        val terms = arrayOf(account, authEpoch, deviceKeyHash, replaces, approver, envelopeHash, lifetimeMs)
        val digits = listOfNotNull(number).toTypedArray()
        // The field of the approval's signature is absent for a P-256 key.
        of(ticket, operation, *terms, ByteString.EMPTY, *digits, *unlessZero(sessionLifetimeMs))
    }

    fun renewToken(account: ByteString, session: ByteString) = of(account, session, "kindred-edge")

    fun beginHandoff(account: ByteString, request: BeginHandoffRequest) = with(request) {
        val limits = arrayOf(timeouts.firstHeartbeatMs, timeouts.stallMs, timeouts.totalMs)
        of(account, companion, manifest.chunks, manifest.totalBytes, *limits, *manifest.referencesList.toTypedArray())
    }

    private fun unlessZero(value: Long): Array<Any> = if (value == 0L) emptyArray() else arrayOf(value)
}
