package io.kindred.android

import io.kindred.android.companion.HandoffReceiver
import io.kindred.android.device.Client
import io.kindred.android.encoding.parseId
import io.kindred.android.session.HandoffSource
import io.kindred.android.session.identity
import io.kindred.android.session.openHandoffs
import io.kindred.android.session.toStatus
import kotlin.time.Duration

/** Both sides of history handoffs. Kindred tracks the transfer, and the app moves the bytes. */
public class Handoffs internal constructor(private val client: Client) {
    /**
     * Sends history to a companion, and returns the final status. It keeps trying through outages.
     *
     * After a cancellation or an exception, the handoff stays open. A later call with the same manifest continues it.
     * If another source or attempt has the handoff, the call returns the current status instead.
     *
     * ```kotlin
     * suspend fun sendHistory(
     *     kindred: Kindred,
     *     companion: String,
     *     chunks: List<ByteArray>,
     *     upload: suspend (Int, ByteArray) -> Unit,
     * ): Boolean {
     *     val status = kindred.handoffs.send(companion, Manifest(chunks.size)) { index ->
     *         upload(index, chunks[index])
     *     }
     *     return status.state == HandoffStatus.State.COMPLETED
     * }
     * ```
     *
     * @param companion The session id that [LinkRequest.approve] has returned.
     * @param onProgress Called with the first status, and when it changes.
     * @param sendChunk Makes a chunk available to the companion. It is called in order, from the first chunk that the
     *   companion has not acknowledged. Indexes start at 0.
     */
    public suspend fun send(
        companion: String,
        manifest: Manifest,
        timeouts: HandoffTimeouts = HandoffTimeouts(),
        onProgress: suspend (HandoffStatus) -> Unit = {},
        sendChunk: suspend (index: Int) -> Unit,
    ): HandoffStatus = source(companion).send(manifest, timeouts, onProgress, sendChunk)

    /**
     * Waits for this companion's history, receives it, and returns the final status. It keeps trying through outages.
     *
     * After a cancellation, an exception or a restart, call it again. The cluster eventually removes an ended handoff,
     * and this call then waits for a new one, so remember the outcome yourself.
     *
     * @param onProgress Called with the first status, and when it changes. Until the source begins, the attempt is 0.
     * @param receiveChunk Fetches and stores a chunk, which is acknowledged when it returns. It is called in order. An
     *   index may repeat after a restart, and a new attempt of the source starts again at 0.
     */
    public suspend fun receive(
        onProgress: suspend (HandoffStatus) -> Unit = {},
        receiveChunk: suspend (index: Int, manifest: Manifest) -> Unit,
    ): HandoffStatus = HandoffReceiver(client.identity()).receive(onProgress, receiveChunk)

    /** Lets this companion continue without history. A handoff that has completed stays completed. */
    public suspend fun skip(): HandoffStatus = HandoffReceiver(client.identity()).skip()

    /** Returns the open handoffs that this device sends, to continue them after a restart. It counts as a heartbeat. */
    public suspend fun pending(): List<HandoffStatus> {
        val me = client.identity()
        val reports = me.openHandoffs(client.operation(Purpose.HANDOFF_PROGRESS))
        return reports.filter { it.source == me.session }.map { it.toStatus() }
    }

    /**
     * Gives up on the open handoff, with an explanation of at most 128 bytes. Returns null if there is none. The
     * receiver passes its own session's id.
     */
    public suspend fun fail(companion: String, failure: String): HandoffStatus? = source(companion).fail(failure)

    private suspend fun source(companion: String) = HandoffSource(client.identity(), parseId(companion, "companion"))
}

/**
 * Describes the history that [Handoffs.send] offers to a companion.
 *
 * @property chunks The number of chunks, from 1 to 65,536.
 * @property totalBytes The size of all chunks, for information only.
 * @property references Tell the companion where to fetch the chunks. There may be 256, of at most 16 KiB in all.
 */
public class Manifest @JvmOverloads constructor(
    public val chunks: Int,
    public val totalBytes: Long = 0,
    public val references: List<ByteArray> = emptyList(),
)

/**
 * The time limits of a handoff. Each is 1 s to 24 h, and null selects the default.
 *
 * @property firstHeartbeat The time within which each side must send its first heartbeat. The default is 20 s.
 * @property stall The silence after which a side has stalled the handoff. The default is 120 s.
 * @property total The time after which the handoff expires. The default is 1 h.
 */
public data class HandoffTimeouts(
    val firstHeartbeat: Duration? = null,
    val stall: Duration? = null,
    val total: Duration? = null,
)

/**
 * The progress of a handoff.
 *
 * @property companion The id of the session that receives the history.
 * @property source The id of the session that sends it.
 * @property attempt Starts at 1, and rises each time that the handoff begins anew.
 * @property state Whether the handoff is open, or how it has ended.
 * @property chunks The number of chunks in the manifest.
 * @property chunksSent How many chunks the source has made available.
 * @property chunksAcked How many chunks the companion has stored. Use this for a progress bar.
 * @property stall Why the handoff does not progress, or null if it does.
 * @property failure With [State.FAILED], the explanation of the side that gave up. It is untrusted text.
 */
public data class HandoffStatus(
    val companion: String,
    val source: String,
    val attempt: Long,
    val state: State,
    val chunks: Int,
    val chunksSent: Int,
    val chunksAcked: Int,
    val stall: Stall?,
    val failure: String?,
) {
    /**
     * The state of a handoff. A stalled handoff is still [TRANSFERRING], and continues when the silent side returns.
     */
    public enum class State {
        /** The handoff has begun and not ended. */
        TRANSFERRING,

        /** The companion has acknowledged every chunk. */
        COMPLETED,

        /** The companion chose to continue without history. */
        SKIPPED,

        /** One side gave up, or its session ended. */
        FAILED,

        /** [HandoffTimeouts.total] has passed. */
        EXPIRED,

        /** The handoff has not begun, or ended so long ago that the cluster has removed it. */
        UNKNOWN,
    }

    /** A participant in a handoff. */
    public enum class Party {
        /** The device that sends the history. */
        SOURCE,

        /** The device that receives the history. */
        COMPANION,

        /** Kindred itself. The handoff continues when the service is back. */
        SERVER,
    }

    /**
     * Why a handoff does not progress.
     *
     * @property owner The party that has to act.
     * @property advice The next step for the user, in English.
     */
    public data class Stall(val owner: Party, val advice: String)
}
