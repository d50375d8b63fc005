package io.kindred.android

/** What [Kindred.watch] reports. */
public sealed interface AccountEvent {
    /**
     * The account as it is now. This event comes first, and again after each change.
     *
     * @property account The whole account, which replaces any earlier copy.
     */
    public data class Updated(val account: Account) : AccountEvent

    /**
     * A device was linked, possibly while the app was closed. Unless [isApprovedHere], tell the owner and offer to
     * unlink it. A crash may repeat the event.
     *
     * @property device The new session.
     * @property isApprovedHere Whether this device's session approved the link.
     */
    public data class DeviceAdded(val device: Device, val isApprovedHere: Boolean) : AccountEvent

    /**
     * Another phone asks to become the primary. Every watch reports a pending recovery once.
     *
     * @property recovery Show it to the owner, and answer with [Kindred.approveRecovery] or [Kindred.objectToRecovery].
     */
    public data class RecoveryRequested(val recovery: Recovery) : AccountEvent

    /**
     * A companion shows a code, and waits for the owner to type it into [Kindred.scan].
     *
     * @property ticket The request's id, which [LinkRequestOver] repeats.
     * @property device The companion's description of itself. Anyone who knows the account's id can send one.
     * @property location The companion's network or place, as its gateway saw it.
     * @property expiresAtMillis When the code stops working.
     */
    public data class LinkRequested(
        val ticket: String,
        val device: DeviceDescription,
        val location: String,
        val expiresAtMillis: Long,
    ) : AccountEvent

    /**
     * A [LinkRequested] has ended. An end during a reconnection is not reported, so also watch the request's expiry.
     *
     * @property ticket The same id as in [LinkRequested.ticket].
     */
    public data class LinkRequestOver(val ticket: String) : AccountEvent

    /**
     * The watch is interrupted and will try again. The session has not ended.
     *
     * @property cause The failure that has interrupted the watch.
     */
    public data class Reconnecting(val cause: KindredException) : AccountEvent

    /** The watch works again after [Reconnecting]. */
    public data object Reconnected : AccountEvent

    /**
     * This device's session has ended. The flow completes after this event.
     *
     * @property signOut Why it ended, with a message for the user.
     */
    public data class SignedOut(val signOut: SignOut) : AccountEvent
}
