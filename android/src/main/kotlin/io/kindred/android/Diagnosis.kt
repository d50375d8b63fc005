package io.kindred.android

/**
 * The answer to "is it me or the server?", from [Kindred.diagnose].
 *
 * @property cause The most likely cause.
 * @property message The cause and the advice in English, without the [steps]. Display it as plain text.
 * @property advice What to do, most important first.
 * @property steps What the user can try without risk to any session, in order. It is empty if none can help.
 * @property subject The affected region, platform, app version or policy version, if the cause has one.
 * @property device The device whose app or platform is the cause, if one is. [Advice.UPDATE] applies to it.
 * @property evidence The figures behind the cause. It may be empty.
 * @property incidents The open incidents, whose messages the user should see too.
 * @property isPartial Whether some nodes did not report.
 * @property isLocal Whether the cluster gave no diagnosis, so that the library made this one.
 * @property clockAheadMillis The least that this device's clock is ahead of the cluster's, or null if it is unknown.
 */
public class Diagnosis internal constructor(
    public val cause: Cause,
    public val message: String,
    public val advice: List<Advice>,
    public val steps: List<SafeStep>,
    public val subject: String? = null,
    public val device: Party? = null,
    public val evidence: List<Evidence> = emptyList(),
    public val incidents: List<Incident>,
    public val isPartial: Boolean,
    public val isLocal: Boolean,
    public val clockAheadMillis: Long?,
) {
    override fun toString(): String = "$cause: $message"

    /** The step that failed. */
    public enum class Stage {
        /** Scanning a QR code, or typing a code. */
        SCAN,

        /** Approving a link. */
        APPROVE,

        /** Sending or receiving history. */
        HISTORY,

        /** Using or renewing this device's session. */
        SESSION,

        /** Getting a code for this device to show. */
        OPEN,

        /** Getting this device's session after the approval. */
        LINK,
    }

    /** Where a failure most likely comes from. */
    public enum class Cause {
        /** The device's clock is wrong. */
        LOCAL_CLOCK,

        /** The device's network. */
        LOCAL_NETWORK,

        /** The device's stored key, credentials or ticket. */
        LOCAL_STATE,

        /** One version of an app. */
        APP_VERSION,

        /** One platform. */
        PLATFORM,

        /** One region of the service. */
        REGION,

        /** A new linking policy. */
        ROLLOUT,

        /** The account's state or limits. */
        ACCOUNT,

        /** The service as a whole. */
        SERVER,

        /** The evidence is insufficient, or the cause is newer than this library. */
        UNKNOWN,
    }

    /** What the user should do. */
    public enum class Advice {
        /** Do not sign out of any device. */
        KEEP_SESSION,

        /** Repeat the call, for which the library renews the token. */
        RENEW,

        /** Update the app. */
        UPDATE,

        /** Try again later. */
        WAIT,

        /** Try another network. */
        SWITCH_NETWORK,

        /** Link or sign in again, on a device that has no working session. */
        RELINK,
    }

    /** Something to try that puts no session at risk. */
    public enum class SafeStep {
        /** Restart the app, or refresh the companion's page. */
        REFRESH,

        /** Try another browser as the companion. */
        OTHER_BROWSER,

        /** Try a private window as the companion. */
        PRIVATE_WINDOW,

        /** Check the device's clock. */
        CHECK_CLOCK,

        /** Try another network. */
        OTHER_NETWORK,
    }

    /** One of the two devices of a link. */
    public enum class Party {
        /** The device that asks to be linked. */
        COMPANION,

        /** The device that scans and approves. */
        APPROVER,
    }

    /**
     * The failures of one group of attempts, and of the attempts that it was compared with.
     *
     * @property dimension What defines the group, such as `region`, `app_version` or `all`.
     * @property value The group's value in that dimension. It is untrusted text.
     * @property attempts The recent attempts in the group.
     * @property failures How many of them failed.
     * @property otherAttempts The attempts outside the group.
     * @property otherFailures How many of those failed.
     * @property score The test statistic; higher is stronger.
     */
    public data class Evidence(
        val dimension: String,
        val value: String,
        val attempts: Long,
        val failures: Long,
        val otherAttempts: Long,
        val otherFailures: Long,
        val score: Double,
    )
}
