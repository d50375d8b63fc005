package io.kindred.android.device

import com.google.protobuf.ByteString
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.encoding.isHeaderWord
import io.kindred.android.encoding.utf8
import io.kindred.android.invalid
import io.kindred.android.withAdvice

/** The result of the app's own login. */
internal class Login(accountId: String, ownerToken: String?) {
    val account = parseAccount(accountId)
    private val jwt = ownerToken.orEmpty().trim { it.isWhitespace() || it == '\ufeff' }
    val headers = if (jwt.isEmpty()) emptyMap() else mapOf("Authorization" to "Bearer $jwt")

    init {
        if (jwt.isNotEmpty() && !isHeaderWord(jwt)) throw invalid("ownerToken", "a JWT in compact form")
    }

    fun explain(error: KindredException): KindredException {
        if (jwt.isNotEmpty() || error.metadata["credential"] != "owner_token") return error
        return error.withAdvice("the gateway needs the user's login; pass its JWT as ownerToken")
    }
}

internal fun parseAccount(id: String): ByteString = id.utf8().also {
    if (it.size() !in 1..Limits.ACCOUNT_BYTES) throw invalid("account", "1 to ${Limits.ACCOUNT_BYTES} bytes")
}
