package io.kindred.android

import io.kindred.android.status.LinkStep
import io.kindred.session.v1.Tombstone
import java.io.IOException
import kotlin.time.Duration

/**
 * The failure of a call. The device keeps its key and session after every subclass but [SignedOut].
 *
 * It is an `IOException`, so that it also reaches the caller of an OkHttp request through [Kindred.interceptor].
 *
 * ```kotlin
 * fun messageFor(error: KindredException): String = when {
 *     error is KindredException.SignedOut -> error.signOut.message
 *     error.reason == Reason.TICKET_EXPIRED -> "This code has expired. Scan a new one."
 *     error.isRetryable -> "Please try again."
 *     else -> "That did not work (${error.reason})."
 * }
 * ```
 *
 * @property reason The cause, for your code to compare.
 * @property advice What happened and what to do, in one line of English. Its wording may change.
 * @property metadata The cluster's details, as listed in `docs/reference/errors.md`.
 */
public sealed class KindredException(
    public val reason: Reason,
    public val advice: String,
    public val metadata: Map<String, String> = emptyMap(),
    cause: Throwable? = null,
) : IOException("$reason: $advice", cause) {
    /** Where a link failed, for [Kindred.diagnose]. */
    @Transient internal var linkStep: LinkStep? = null

    /** Whether the same call may succeed later. */
    public val isRetryable: Boolean
        get() = (this is Unavailable && !isFinal) || this is PromptRefused || reason == Reason.KEY_LOCKED

    /** The cluster, or the state of this device, does not allow the call. */
    public class Refused internal constructor(
        reason: Reason,
        advice: String,
        metadata: Map<String, String> = emptyMap(),
    ) : KindredException(reason, advice, metadata)

    /**
     * The network or the service failed until the deadline. With [Reason.UNREACHABLE] and [Reason.OUTCOME_UNKNOWN], the
     * call may have taken effect.
     *
     * @property retryAfter The server's minimum delay before the next call.
     */
    public class Unavailable internal constructor(
        reason: Reason,
        advice: String,
        metadata: Map<String, String> = emptyMap(),
        public val retryAfter: Duration = Duration.ZERO,
        cause: Throwable? = null,
        /** A SIGNED_OUT status stays a doubt until the session has recognized this tombstone as its own. */
        internal val tombstone: Tombstone? = null,
        /** A proxy has refused the request in a way that a retry cannot change. */
        internal val isFinal: Boolean = false,
    ) : KindredException(reason, advice, metadata, cause) {
        /** [retryAfter] for Java. */
        public val retryAfterMillis: Long get() = retryAfter.inWholeMilliseconds
    }

    /**
     * A committed tombstone has ended this device's session, and its key is deleted.
     *
     * @property signOut Why the session ended, with a message for the user.
     */
    public class SignedOut internal constructor(
        public val signOut: SignOut,
        advice: String = "${signOut.message} Call signIn, join or link to use this device again.",
    ) : KindredException(Reason.SIGNED_OUT, advice)

    /**
     * The call needs the user's confirmation during an incident. Repeat it with [Incident.id] as `confirmIncident`.
     *
     * @property incident Show its message to the user before you ask.
     */
    public class IncidentOpen internal constructor(public val incident: Incident, metadata: Map<String, String>) :
        KindredException(
            Reason.INCIDENT_FROZEN,
            "incident ${incident.id} is open (${incident.message}); wait, or ask the user and pass confirmIncident",
            metadata,
        )

    /** An argument is invalid, such as a text that is neither a QR payload nor a code. */
    public class InvalidInput internal constructor(advice: String, metadata: Map<String, String>) :
        KindredException(Reason.INVALID_REQUEST, advice, metadata)

    /**
     * The [SignaturePrompt] refused a signature. The call can be repeated.
     *
     * @property purpose The call that the signature was for.
     */
    public class PromptRefused internal constructor(public val purpose: Purpose, cause: Throwable? = null) :
        KindredException(
            Reason.PROMPT_REFUSED,
            "the prompt refused a signature for $purpose; repeat the call to ask again",
            cause = cause,
        )

    /** The key did not sign, for [Reason.KEY_LOCKED] or [Reason.KEY_UNUSABLE]. */
    public class KeyFailed internal constructor(reason: Reason, advice: String, cause: Throwable? = null) :
        KindredException(reason, advice, cause = cause)

    /** The storage is unreadable, unwritable or damaged. Only [Kindred.reset] overwrites a damaged one. */
    public class StorageFailed internal constructor(advice: String, cause: Throwable? = null) :
        KindredException(Reason.STORAGE_FAILED, advice, cause = cause)
}

/** Reports a bad argument as the cluster would. */
internal fun invalid(field: String, expected: String) =
    KindredException.InvalidInput("invalid $field: expected $expected", mapOf("field" to field, "expected" to expected))

/** Replaces the cluster's advice, which names RPCs, with one that names the library's calls. */
internal fun KindredException.withAdvice(advice: String) = KindredException.Refused(reason, advice, metadata)

internal fun incompleteReply(field: String) =
    KindredException.Unavailable(Reason.OUTCOME_UNKNOWN, "the reply has no $field; try again")
