package io.kindred.android.device

import com.google.protobuf.ByteString
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.transport.Gateway
import io.kindred.android.transport.Methods
import io.kindred.android.transport.Nonces
import io.kindred.android.transport.Operation
import io.kindred.android.transport.PlainCall
import io.kindred.session.v1.GetNonceRequest
import kotlin.math.abs

/** Says whose nonce a proof needs. */
internal sealed interface Topic {
    data class Account(val account: ByteString, val homeRegion: String = "") : Topic

    data class Ticket(val ticket: ByteString) : Topic

    /** The ticket that this device is about to open. */
    data class NewTicket(val deviceKey: ByteString) : Topic

    /** The unknown ticket of a typed code. The account's shard is the likeliest to hold it. */
    data class Code(val account: Account) : Topic
}

/** Has a valid nonce ready before a proof is signed, because a stale one costs a second signature. */
internal class ProofNonces(private val gateway: Gateway) {
    private class Received(val nonce: ByteString, val atMillis: Long = System.currentTimeMillis())

    private val latest = Nonces<Topic, Received>()

    /** Returns whether there was a nonce to keep. */
    fun keep(topic: Topic, nonce: ByteString?): Boolean =
        latest.keep(topic, nonce?.takeUnless { it.isEmpty }?.let { Received(it) })

    suspend fun get(topic: Topic, operation: Operation): ByteString {
        val ageMillis = abs(System.currentTimeMillis() - (latest[topic]?.atMillis ?: 0))
        val maxAge = if (topic is Topic.NewTicket) Limits.OPEN_NONCE_AGE else Limits.NONCE_AGE
        if (ageMillis >= maxAge.inWholeMilliseconds) {
            try {
                val call = PlainCall(Methods.GET_NONCE, request(topic).build())
                keep(topic, gateway.once(call, operation.step(gateway.optionalStep)).nonce)
            } catch (_: KindredException) {
                // The call goes ahead, and NONCE_STALE then brings the nonce.
            }
        }
        return latest[topic]?.nonce ?: ByteString.EMPTY
    }

    private fun request(topic: Topic): GetNonceRequest.Builder = when (topic) {
        is Topic.Account -> GetNonceRequest.newBuilder().setAccount(topic.account).setHomeRegion(topic.homeRegion)
        is Topic.Ticket -> GetNonceRequest.newBuilder().setTicket(topic.ticket)
        is Topic.NewTicket -> GetNonceRequest.newBuilder().setDeviceKey(topic.deviceKey)
        is Topic.Code -> request(topic.account)
    }
}
