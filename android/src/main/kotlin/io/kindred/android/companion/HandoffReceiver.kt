package io.kindred.android.companion

import io.kindred.android.HandoffStatus
import io.kindred.android.Manifest
import io.kindred.android.Purpose
import io.kindred.android.device.SignedRequest
import io.kindred.android.encoding.Arguments
import io.kindred.android.session.HandoffProgress
import io.kindred.android.session.Identity
import io.kindred.android.session.hasEnded
import io.kindred.android.session.toStatus
import io.kindred.android.transport.Methods
import io.kindred.handoff.v1.SkipHandoffRequest
import io.kindred.handoff.v1.State
import kotlinx.coroutines.cancelChildren
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.flow.MutableStateFlow
import kotlinx.coroutines.flow.collectLatest
import kotlinx.coroutines.flow.distinctUntilChangedBy
import kotlinx.coroutines.flow.filter
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.onEach
import kotlinx.coroutines.launch
import io.kindred.handoff.v1.HandoffStatus as Report

/** The handoff to this device. */
internal class HandoffReceiver(private val me: Identity) {
    private val unknown = Report.newBuilder().setCompanion(me.session).build()
    private val progress = HandoffProgress(me, me.session, unknown)

    suspend fun receive(
        onProgress: suspend (HandoffStatus) -> Unit,
        receiveChunk: suspend (Int, Manifest) -> Unit,
    ): HandoffStatus = coroutineScope {
        launch { progress.follow() }
        val attempts = progress.known.filter { it.state == State.TRANSFERRING }.distinctUntilChangedBy { it.attempt }
        launch { attempts.collectLatest { receiveAttempt(it, receiveChunk) } }
        val reports = progress.known.filter { it != unknown }.distinctUntilChangedBy { it.toStatus() }
        val last = reports.onEach { onProgress(it.toStatus()) }.first { it.hasEnded }
        coroutineContext.cancelChildren()
        last.toStatus()
    }

    suspend fun skip(): HandoffStatus {
        val request =
            SignedRequest(Methods.SKIP_HANDOFF, Arguments.of(me.account, me.session)) {
                SkipHandoffRequest.newBuilder().setProof(it).setHomeRegion(me.homeRegion)
            }
        return me.send(me.client.operation(Purpose.HANDOFF), request).status.toStatus()
    }

    private suspend fun receiveAttempt(begun: Report, receiveChunk: suspend (Int, Manifest) -> Unit) {
        val manifest = with(begun.manifest) { Manifest(chunks, totalBytes, referencesList.map { it.toByteArray() }) }
        val stored = MutableStateFlow(begun.chunksAcked)
        coroutineScope {
            launch { progress.keepReporting(begun, stored) }
            for (index in begun.chunksAcked until manifest.chunks) {
                progress.known.first { it.attempt == begun.attempt && !it.hasEnded && it.chunksSent > index }
                receiveChunk(index, manifest)
                stored.value = index + 1
            }
        }
    }
}
