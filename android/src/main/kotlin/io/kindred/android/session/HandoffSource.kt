package io.kindred.android.session

import com.google.protobuf.ByteString
import io.kindred.android.HandoffStatus
import io.kindred.android.HandoffTimeouts
import io.kindred.android.Limits
import io.kindred.android.Manifest
import io.kindred.android.Purpose
import io.kindred.android.device.SignedRequest
import io.kindred.android.encoding.Arguments
import io.kindred.android.encoding.toByteString
import io.kindred.android.encoding.utf8
import io.kindred.android.invalid
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Operation
import io.kindred.handoff.v1.BeginHandoffRequest
import io.kindred.handoff.v1.FailHandoffRequest
import io.kindred.handoff.v1.ResumeHandoffsRequest
import io.kindred.handoff.v1.State
import io.kindred.handoff.v1.Timeouts
import kotlinx.coroutines.cancelChildren
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.flow.MutableStateFlow
import kotlinx.coroutines.flow.distinctUntilChanged
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.map
import kotlinx.coroutines.flow.onEach
import kotlinx.coroutines.launch
import kotlin.time.Duration
import kotlin.time.Duration.Companion.hours
import kotlin.time.Duration.Companion.seconds
import io.kindred.handoff.v1.HandoffStatus as Report
import io.kindred.handoff.v1.Manifest as ManifestMessage

internal suspend fun Identity.openHandoffs(operation: Operation): List<Report> {
    val request =
        SignedRequest(Methods.RESUME_HANDOFFS, Arguments.of(account, session)) {
            ResumeHandoffsRequest.newBuilder().setProof(it).setHomeRegion(homeRegion)
        }
    return send(operation, request).handoffsList
}

/** This device's handoff to one companion. */
internal class HandoffSource(private val me: Identity, private val companion: ByteString) {
    private val client = me.client

    suspend fun send(
        manifest: Manifest,
        timeouts: HandoffTimeouts,
        onProgress: suspend (HandoffStatus) -> Unit,
        sendChunk: suspend (Int) -> Unit,
    ): HandoffStatus {
        val begun = beginOrResume(manifest.toProto(), timeouts.toProto())
        if (begun.state != State.TRANSFERRING || begun.source != me.session) return begun.toStatus()
        val progress = HandoffProgress(me, companion, begun)
        val sent = MutableStateFlow(begun.chunksAcked)
        return coroutineScope {
            launch { progress.follow() }
            launch { progress.keepReporting(begun, sent) }
            launch {
                for (index in begun.chunksAcked until manifest.chunks) {
                    sendChunk(index)
                    sent.value = index + 1
                }
            }
            val statuses = progress.known.map { it.toStatus() }.distinctUntilChanged().onEach(onProgress)
            val last = statuses.first { it.attempt != begun.attempt || it.state != HandoffStatus.State.TRANSFERRING }
            coroutineContext.cancelChildren()
            last
        }
    }

    suspend fun fail(failure: String): HandoffStatus? {
        if (failure.utf8().size() > Limits.FAILURE_BYTES) {
            throw invalid("failure", "at most ${Limits.FAILURE_BYTES} bytes")
        }
        val operation = client.operation(Purpose.HANDOFF)
        val attempt = me.openHandoffs(operation).find { it.companion == companion }?.attempt ?: return null
        val request =
            SignedRequest(Methods.FAIL_HANDOFF, Arguments.of(me.account, companion, attempt, failure)) {
                val message = FailHandoffRequest.newBuilder().setProof(it).setHomeRegion(me.homeRegion)
                message.setCompanion(companion).setAttempt(attempt).setFailure(failure)
            }
        return me.send(operation, request).status.toStatus()
    }

    private suspend fun beginOrResume(manifest: ManifestMessage, timeouts: Timeouts): Report {
        val operation = client.operation(Purpose.HANDOFF)
        me.openHandoffs(operation).find { it.companion == companion && it.manifest == manifest }?.let { return it }
        val message = BeginHandoffRequest.newBuilder().setCompanion(companion).setHomeRegion(me.homeRegion)
        val arguments = Arguments.beginHandoff(me.account, message.setManifest(manifest).setTimeouts(timeouts).build())
        return me.send(operation, SignedRequest(Methods.BEGIN_HANDOFF, arguments) { message.setProof(it) }).status
    }
}

private fun Manifest.toProto(): ManifestMessage {
    if (chunks !in 1..Limits.CHUNKS) throw invalid("manifest.chunks", "1 to ${Limits.CHUNKS}")
    if (totalBytes < 0) throw invalid("manifest.totalBytes", "0 or more")
    if (references.size > Limits.REFERENCES || references.sumOf { it.size.toLong() } > Limits.REFERENCE_BYTES) {
        throw invalid("manifest.references", "at most ${Limits.REFERENCES}, of ${Limits.REFERENCE_BYTES} bytes in all")
    }
    val message = ManifestMessage.newBuilder().setChunks(chunks).setTotalBytes(totalBytes)
    return message.addAllReferences(references.map { it.toByteString() }).build()
}

private fun HandoffTimeouts.toProto(): Timeouts {
    fun millis(limit: Duration?): Long {
        if (limit != null && limit !in 1.seconds..24.hours) throw invalid("timeouts", "durations of 1 s to 24 h")
        return limit?.inWholeMilliseconds ?: 0
    }
    val message = Timeouts.newBuilder().setFirstHeartbeatMs(millis(firstHeartbeat))
    return message.setStallMs(millis(stall)).setTotalMs(millis(total)).build()
}
