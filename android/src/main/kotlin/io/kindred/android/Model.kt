// Ids are lower-case hexadecimal. Times are milliseconds since the Unix epoch, on this device's clock.
package io.kindred.android

/**
 * A device's self-reported description. Treat that of another device as untrusted text.
 *
 * @property name The name that the owner sees, in at most 128 bytes of UTF-8.
 * @property appVersion Your app's version, in at most 64 bytes. Linking policies and pairing health use it, so report
 *   the real one.
 * @property platform The type of app, such as `android` or `web`, in at most 64 bytes.
 */
public data class DeviceDescription(val name: String, val appVersion: String, val platform: String = "android")

/**
 * This device's session.
 *
 * @property account The id that was passed to [Kindred.signIn].
 * @property id The session's id, which is also this phone's [Device.id].
 */
public data class Session(val account: String, val id: String)

/** What this device has stored. */
public sealed interface DeviceState {
    /** The device has no session. A [Kindred.signIn] that was interrupted continues when it is called again. */
    public data object New : DeviceState

    /**
     * The device waits to become the primary of [account]. Call [Kindred.resumeSignIn].
     *
     * @property account The id that was passed to [Kindred.signIn].
     * @property recovery The pending request, with the check code to show.
     */
    public data class Recovering(val account: String, val recovery: Recovery) : DeviceState

    /**
     * The device is the primary, as far as it knows. It learns of a sign-out with its next call.
     *
     * @property session The same session that [Kindred.signIn] has returned.
     */
    public data class SignedIn(val session: Session) : DeviceState

    /**
     * The session has ended, and its key is deleted. Show your login, and call [Kindred.signIn] again.
     *
     * @property signOut Why it ended, with a message for the user.
     */
    public data class SignedOut(val signOut: SignOut) : DeviceState
}

/**
 * The state of the account, from [Kindred.account] or [Kindred.watch].
 *
 * @property devices The live sessions, including this device's, ordered by link time.
 * @property companionLimit The most companions that the account may have.
 * @property isLocked Whether an operator or the app's backend has locked the account, which stops links and renewals.
 * @property recovery A pending request to replace this device as the primary, or null.
 */
public data class Account(
    val devices: List<Device>,
    val companionLimit: Int,
    val isLocked: Boolean,
    val recovery: Recovery?,
)

/**
 * A live session of the account.
 *
 * @property id The session's id, as [Kindred.unlink] takes it.
 * @property description What the device has said about itself. It is untrusted text.
 * @property isPrimary True for the account's primary, and false for a companion.
 * @property isCurrent Whether this is the session of this phone.
 * @property isPinned Whether the session is protected from being unlinked by other companions.
 * @property approvedBy The id of the session that approved its link. It is null for a primary.
 * @property linkedAtMillis When the session began.
 * @property lastSeenAtMillis When the device was last seen, accurate to a day.
 */
public data class Device(
    val id: String,
    val description: DeviceDescription,
    val isPrimary: Boolean,
    val isCurrent: Boolean,
    val isPinned: Boolean,
    val approvedBy: String?,
    val linkedAtMillis: Long,
    val lastSeenAtMillis: Long,
)

/**
 * A request to replace the primary without its key.
 *
 * @property id The recovery's id, as [Kindred.objectToRecovery] takes it.
 * @property checkCode Six digits. The owner approves only if the old and the new phone show the same.
 * @property device The new phone's description of itself. It is untrusted text.
 * @property endsCompanions Whether completing the recovery also ends all companions.
 * @property readyAtMillis The end of the waiting period.
 * @property expiresAtMillis When the request lapses unless the new phone has completed it.
 */
public data class Recovery(
    val id: String,
    val checkCode: String,
    val device: DeviceDescription,
    val endsCompanions: Boolean,
    val readyAtMillis: Long,
    val expiresAtMillis: Long,
)

/**
 * How this device's session ended.
 *
 * @property account The id of the account that this device has left.
 * @property reason The cause, from which you can choose a translated message.
 * @property by The name of the device or operator that ended it, if known. It is untrusted text.
 * @property endedAtMillis When the session ended, or null if the cluster keeps only a stub of the tombstone.
 * @property message One sentence of English for the user.
 */
public data class SignOut(
    val account: String,
    val reason: Cause,
    val by: String?,
    val endedAtMillis: Long?,
    val message: String,
) {
    /** The ways in which a primary's session ends. */
    public enum class Cause {
        /** This device called [Kindred.signOut]. */
        SELF_LOGOUT,

        /** Another phone has become the primary. */
        PRIMARY_REPLACED,

        /** An operator or the app's backend ended the session. */
        ADMIN_REVOKED,

        /** The account was deleted, with all its sessions. */
        ACCOUNT_DELETED,

        /** An operator or the app's backend reported the device as compromised. */
        KEY_COMPROMISED,

        /** The tombstone has a reason that this library does not know for a primary. */
        OTHER,
    }
}

/** What [Kindred.unlink] has achieved. */
public enum class UnlinkResult {
    /** The session has ended for good. */
    ENDED,

    /** The account's home region is unreachable. Gateways deny the session until that region decides. */
    SUSPENDED,
}
