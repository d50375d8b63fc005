// Requests that carry the session's token and a DPoP proof (RFC 9449).
package io.kindred.android.session

import com.google.protobuf.MessageLite
import io.kindred.android.KindredException
import io.kindred.android.Reason
import io.kindred.android.device.Verifier
import io.kindred.android.encoding.P256
import io.kindred.android.encoding.base64Url
import io.kindred.android.encoding.randomId
import io.kindred.android.encoding.sha256
import io.kindred.android.encoding.utf8
import io.kindred.android.transport.Attempt
import io.kindred.android.transport.Call
import io.kindred.android.transport.Method
import io.kindred.android.transport.Operation
import io.kindred.android.transport.bare
import io.kindred.android.transport.origin
import okhttp3.HttpUrl

/** Returns the headers for one HTTP request. */
internal suspend fun Identity.authorize(
    token: String,
    method: String,
    url: HttpUrl,
    operation: Operation,
    nonce: String? = client.gateway.dpopNonces[url.origin],
): Map<String, String> {
    val claims =
        listOfNotNull(
            "jti" to quote(randomId().base64Url()),
            "htm" to quote(method),
            "htu" to quote(url.bare.toString()),
            "iat" to "${(System.currentTimeMillis() - record().clockAheadMs) / 1000}",
            "ath" to quote(token.utf8().sha256().base64Url()),
            nonce?.let { "nonce" to quote(it) },
        ).joinToString(",", "{", "}") { (name, value) -> "\"$name\":$value" }
    val header = """{"typ":"dpop+jwt","alg":"ES256","jwk":${P256.jwk(key.publicKey)}}"""
    val input = "${header.utf8().base64Url()}.${claims.utf8().base64Url()}"
    val signature = signing { client.signer.sign(key, input.utf8(), operation) }
    return mapOf("Authorization" to "DPoP $token", "DPoP" to "$input.${signature.base64Url()}")
}

/** Writes a JSON string. */
private fun quote(text: String) = text.asIterable().joinToString("", "\"", "\"") {
    if (it < ' ' || it in "\"\\") "\\u${it.code.toString(16).padStart(4, '0')}" else "$it"
}

/** A read through the gateway, which takes the token instead of a device proof. */
internal class ReadCall<Reply : Any>(
    private val me: Identity,
    override val method: Method<Reply>,
    private val message: () -> MessageLite,
) : Call<Reply> {
    private val gateway = me.client.gateway
    private val url = HttpUrl.get("${gateway.url}/${method.name}")

    /** The token of the last attempt; null if the attempt failed before it had one. */
    private var sent: String? = null
    private var refusedProofs = 0

    override suspend fun prepare(operation: Operation): Attempt {
        sent = null
        val token = me.tokens.get(operation).also { sent = it }
        return Attempt(message(), me.authorize(token, "POST", url, operation))
    }

    override suspend fun repair(error: KindredException, operation: Operation): Boolean {
        me.checkTombstone(error)
        if (error.reason == Reason.NONCE_STALE) return gateway.dpopNonces.keep(url.origin, error.metadata["dpop_nonce"])
        if (error.reason != Reason.PROOF_INVALID) return false
        // A new token cannot cure a refused proof. One new proof can, if a proxy has sent the first twice.
        if (error.metadata["credential"] == "dpop") return ++refusedProofs == 1
        // A renewal also corrects the clock.
        return me.tokens.replace(sent ?: return false, Verifier.GATEWAY, operation) != null
    }
}
