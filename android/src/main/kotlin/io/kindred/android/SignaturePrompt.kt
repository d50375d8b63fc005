package io.kindred.android

import java.security.Signature

/**
 * Decides whether the key may sign, for example by showing a biometric prompt. It runs in the coroutine context of the
 * call, and its time counts against no deadline. A ticket still expires, though.
 *
 * A retry after a network failure reuses the signature. Only an expired nonce or a changed `auth_epoch` needs another.
 *
 * ```kotlin
 * fun deletionPrompt(authenticate: suspend () -> Boolean) = SignaturePrompt { request ->
 *     request.purpose != Purpose.DELETE_ACCOUNT || request.isFollowUp || authenticate()
 * }
 * ```
 */
public fun interface SignaturePrompt {
    /** Asked before each signature that the user has caused. False gives [KindredException.PromptRefused]. */
    public suspend fun confirm(request: SignatureRequest): Boolean

    /**
     * Asked before each signature whose purpose [is in the background][Purpose.isBackground]. By default it shows
     * nothing, so that a key that needs authentication fails with [Reason.KEY_LOCKED].
     */
    public suspend fun confirmBackground(request: SignatureRequest): Boolean = true
}

/**
 * A signature that waits for the decision of the [SignaturePrompt].
 *
 * @property purpose The call that needs the signature. Use it to word the prompt, or to skip it.
 * @property signature The initialized signature, for `BiometricPrompt.CryptoObject`. It is null if the key's period of
 *   authentication has passed. Then authenticate without a `CryptoObject`, and the library initializes it again.
 * @property isFollowUp Whether the prompt has already allowed a signature of the same call. An approval has two.
 */
public class SignatureRequest internal constructor(
    public val purpose: Purpose,
    public val signature: Signature?,
    public val isFollowUp: Boolean,
)

/**
 * The call that a signature is for.
 *
 * @property isBackground Whether the signature may be needed at any time, without an action of the user.
 */
public enum class Purpose(public val isBackground: Boolean = false) {
    /** A call that gets a session, such as [Kindred.signIn], [Kindred.join] or [Kindred.link], or cancels a link. */
    SIGN_IN,

    /** [Kindred.scan], which links nothing yet. */
    SCAN,

    /** [LinkRequest.approve], which signs twice: the approval, and the request that carries it. */
    APPROVE,

    /** [LinkRequest.deny]. */
    DENY,

    /** [Kindred.unlink] or [Kindred.unlinkOthers]. */
    UNLINK,

    /** [Kindred.approveRecovery] or [Kindred.objectToRecovery]. */
    ANSWER_RECOVERY,

    /** [Kindred.signOut]. */
    SIGN_OUT,

    /** [Kindred.deleteAccount]. */
    DELETE_ACCOUNT,

    /** The start of a handoff, or its abandonment. */
    HANDOFF,

    /** A token or DPoP proof to read or watch the account, in the background. */
    READ_ACCOUNT(isBackground = true),

    /** A token or DPoP proof for the app's own API, in the background. */
    API_REQUEST(isBackground = true),

    /** The wait for this device's recovery or link, which is signed in the background every five minutes. */
    AWAIT_RECOVERY(isBackground = true),

    /** A handoff's heartbeat or watch, in the background. */
    HANDOFF_PROGRESS(isBackground = true),
}
