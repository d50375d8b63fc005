package io.kindred.android

/**
 * What this device shows while it waits to be linked. Each value replaces the previous one.
 *
 * @property ticket The ticket's id. Log it, because an operator can look up a stuck pairing by it.
 * @property step How far the pairing has come.
 * @property expiresAtMillis When the ticket expires.
 * @property qr The text to draw as a QR code. It changes while the ticket is open, and is null after the scan.
 * @property code The code that the owner types on a linked device, as `XXXX-XXXX`. It is null once it has been typed.
 * @property number If it is present, show these four digits. The owner compares them with the approver's.
 * @property isContested Whether a second account has scanned the code. Call [Kindred.cancelLink], and link again.
 */
public class Pairing internal constructor(
    public val ticket: String,
    public val step: Step,
    public val expiresAtMillis: Long,
    public val qr: String? = null,
    public val code: String? = null,
    public val number: String? = null,
    public val isContested: Boolean = false,
) {
    /** A state of the ticket. A short one may be skipped. */
    public enum class Step {
        /** Nobody has scanned or typed the code yet. */
        OFFERED,

        /** The owner has yet to decide. */
        SCANNED,

        /** The owner has approved, and the cluster is adding the session. */
        APPROVED,
    }
}
