package io.kindred.android

import kotlin.time.Duration.Companion.days
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds

internal object Limits {
    // The cluster's limits, which the library checks before it stores or signs a value.
    const val ID_BYTES = 16
    const val ACCOUNT_BYTES = 64
    const val LABEL_BYTES = 64
    const val LABEL_NAME_BYTES = 24
    const val APP_LABELS = 4
    const val NAME_BYTES = 128
    const val ENVELOPE_BYTES = 64 * 1024
    const val PASTED_CODE_BYTES = 256
    const val CHUNKS = 65_536
    const val REFERENCES = 256
    const val REFERENCE_BYTES = 16 * 1024
    const val FAILURE_BYTES = 128

    /** The longest text that is searched for a QR payload. */
    const val PASTED_QR_CHARS = 64 * 1024

    /** The largest frame of a reply. ResumeHandoffs can return about 1 MiB. */
    const val FRAME_BYTES = 4 * 1024 * 1024

    /** Entries in each cache of nonces. */
    const val NONCES = 64

    /** Consecutive repeats without a delay, each with a new nonce, token or epoch. */
    const val REPAIRS = 5

    /** The age at which a nonce is replaced. The cluster accepts five minutes, which leaves two for a prompt. */
    val NONCE_AGE = 3.minutes

    /** The same for OpenTicket, which accepts 45 s. */
    val OPEN_NONCE_AGE = 20.seconds

    val SESSION_LIFETIME = 1.seconds..365.days

    /** The deadline of a step that a call can do without, such as GetNonce. */
    val OPTIONAL_STEP = 3.seconds

    /** How long a typed code waits for its request to reach the account. A code without an account sends none. */
    val CODE_REQUEST = 1.seconds

    /** The silence after which an attempt of a unary call is given up. */
    val ATTEMPT_IDLE = 10.seconds

    /** The silence after which a stream is reopened. An account's watch has a heartbeat every 30 s. */
    val STREAM_IDLE = 40.seconds

    /** The time that an attempt needs while it has a place in line. The gateway may hold it for a second. */
    val ATTEMPT_IN_LINE = 3.seconds

    /** After a gateway has closed a stream on purpose, failures to reopen it are no outage for this long. */
    val RESTART_GRACE = 5.seconds

    val BACKOFF_MIN = 100.milliseconds
    val BACKOFF_MAX = 8.seconds

    /** The backoff between renewals while a server rejects each new token. */
    val REJECTED_TOKEN_BACKOFF = 1.minutes..5.minutes

    /** The backoff between renewals while the cluster refuses them. */
    val REFUSED_RENEWAL_BACKOFF = 2.seconds..1.minutes
}
