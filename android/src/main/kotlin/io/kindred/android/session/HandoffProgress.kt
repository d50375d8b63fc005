package io.kindred.android.session

import com.google.protobuf.ByteString
import io.kindred.android.HandoffStatus
import io.kindred.android.KindredException
import io.kindred.android.Purpose
import io.kindred.android.Reason
import io.kindred.android.device.SignedRequest
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.hex
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.android.transport.StreamItem
import io.kindred.handoff.v1.AckChunksRequest
import io.kindred.handoff.v1.HeartbeatRequest
import io.kindred.handoff.v1.Party
import io.kindred.handoff.v1.Stall
import io.kindred.handoff.v1.State
import io.kindred.handoff.v1.WatchHandoffRequest
import kotlinx.coroutines.delay
import kotlinx.coroutines.flow.MutableStateFlow
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.update
import kotlinx.coroutines.withTimeoutOrNull
import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeMark
import kotlin.time.TimeSource
import io.kindred.handoff.v1.HandoffStatus as Report

/** Progress within this time shares one heartbeat, and so one signature. */
private const val REPORT_GAP_MS = 100L

/** A stream that is back within this time, as after a leader change, is not reported as a stall. */
private val OUTAGE = 2.seconds

internal fun serverStall(cause: KindredException): Stall {
    val problem = if (cause.reason == Reason.UNREACHABLE) "cannot be reached" else "is unavailable (${cause.message})"
    val advice = "The service $problem. The transfer continues when it is back; do not link again."
    return Stall.newBuilder().setOwner(Party.SERVER).setAdvice(advice).build()
}

/** What both sides of a handoff do: follow its status, and report how many chunks they have moved. */
internal class HandoffProgress(private val me: Identity, private val companion: ByteString, initial: Report) {
    val known = MutableStateFlow(initial)
    private val client = me.client
    private val isReceiver = companion == me.session

    suspend fun follow() {
        val request =
            SignedRequest(Methods.WATCH_HANDOFF, Arguments.of(me.account, companion)) {
                WatchHandoffRequest.newBuilder().setProof(it).setCompanion(companion).setHomeRegion(me.homeRegion)
            }
        var failingSince: TimeMark? = null
        client.gateway.watch(me.call(request)) { client.operation(Purpose.HANDOFF_PROGRESS) }.collect { item ->
            if (item is StreamItem.Message) {
                failingSince = null
                known.update { merge(it, item.reply.status) }
            } else if (item is StreamItem.Retrying) {
                // An unreachable server cannot report its own stall.
                val since = failingSince ?: TimeSource.Monotonic.markNow().also { failingSince = it }
                if (since.elapsedNow() >= OUTAGE) {
                    known.update { merge(it, Report.newBuilder().setStall(serverStall(item.cause)).build()) }
                }
            }
        }
    }

    suspend fun keepReporting(begun: Report, moved: MutableStateFlow<Int>) {
        val expiresAtMillis = System.currentTimeMillis() + begun.expiresInMs
        while (true) {
            val count = moved.value
            val report = report(begun.attempt, count)
            val isRemoved = report.state == State.NOT_STARTED && System.currentTimeMillis() > expiresAtMillis
            known.update { before ->
                if (isRemoved) return@update report.toBuilder().setAttempt(begun.attempt).build()
                // Only the watch has the references of a later attempt.
                if (isReceiver && report.attempt != begun.attempt) return@update before
                // Stalls come from the watch alone, or two nodes could make them flicker.
                val stall = if (report.state == State.TRANSFERRING) before.stall else report.stall
                merge(before, report.toBuilder().setStall(stall).build())
            }
            delay(REPORT_GAP_MS)
            withTimeoutOrNull(begun.heartbeatEveryMs - REPORT_GAP_MS) { moved.first { it > count } }
        }
    }

    private suspend fun report(attempt: Long, count: Int): Report {
        val operation = Operation(Purpose.HANDOFF_PROGRESS, Duration.INFINITE)
        val arguments = Arguments.of(me.account, companion, attempt, count)
        if (isReceiver && count > 0) {
            val ack = AckChunksRequest.newBuilder().setHomeRegion(me.homeRegion)
            ack.setAttempt(attempt).setChunksAcked(count)
            return me.send(operation, SignedRequest(Methods.ACK_CHUNKS, arguments) { ack.setProof(it) }).status
        }
        val heartbeat = HeartbeatRequest.newBuilder().setHomeRegion(me.homeRegion)
        heartbeat.setCompanion(companion).setAttempt(attempt).setChunksSent(count)
        return me.send(operation, SignedRequest(Methods.HEARTBEAT, arguments) { heartbeat.setProof(it) }).status
    }
}

/** A handoff that had begun and is NOT_STARTED again has ended, and was removed. */
internal val Report.hasEnded: Boolean
    get() = when (state) {
        State.STATE_UNSPECIFIED, State.TRANSFERRING -> false
        State.NOT_STARTED -> attempt > 0
        else -> true
    }

/** Reports may come from different nodes and out of order, but progress never goes back. */
private fun merge(known: Report, report: Report): Report {
    if (known.hasEnded) return known
    if (report.state == State.STATE_UNSPECIFIED) return known.toBuilder().setStall(report.stall).build()
    if (report.attempt != known.attempt) return if (report.attempt > known.attempt) report else known
    val merged = report.toBuilder().setChunksSent(maxOf(known.chunksSent, report.chunksSent))
    return merged.setChunksAcked(maxOf(known.chunksAcked, report.chunksAcked)).build()
}

internal fun Report.toStatus(): HandoffStatus {
    val owner = HandoffStatus.Party.entries.find { it.name == stall.owner.name }
    return HandoffStatus(
        companion = companion.hex(),
        source = source.hex(),
        attempt = attempt,
        state = HandoffStatus.State.entries.find { it.name == state.name } ?: HandoffStatus.State.UNKNOWN,
        chunks = manifest.chunks,
        chunksSent = chunksSent,
        chunksAcked = chunksAcked,
        stall = owner?.let { HandoffStatus.Stall(it, stall.advice) },
        failure = failure.ifEmpty { null },
    )
}
