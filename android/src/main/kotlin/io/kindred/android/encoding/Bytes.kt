package io.kindred.android.encoding

import com.google.protobuf.ByteString
import io.kindred.android.Limits
import io.kindred.android.invalid
import java.security.MessageDigest
import java.security.SecureRandom

private val random = SecureRandom()
private val HEX = Regex("(?:[0-9a-fA-F]{2})*")

internal fun ByteArray.toByteString(): ByteString = ByteString.copyFrom(this)

internal fun String.utf8(): ByteString = ByteString.copyFromUtf8(this)

internal fun ByteString.sha256(): ByteString = MessageDigest.getInstance("SHA-256").digest(toByteArray()).toByteString()

internal fun randomId(): ByteString = ByteArray(Limits.ID_BYTES).also(random::nextBytes).toByteString()

internal fun ByteString.hex(): String = toOkio().hex()

internal fun ByteString.base64Url(): String = toOkio().base64Url().trimEnd('=')

/** Accepts both alphabets, with or without padding. */
internal fun decodeBase64(text: String): ByteString? = okio.ByteString.decodeBase64(text)?.toByteArray()?.toByteString()

internal fun decodeHex(text: String): ByteString =
    ByteArray(text.length / 2) { text.substring(2 * it, 2 * it + 2).toInt(16).toByte() }.toByteString()

internal fun isHex(text: String): Boolean = HEX.matches(text)

internal fun isId(text: String): Boolean = text.length == 2 * Limits.ID_BYTES && HEX.matches(text)

internal fun parseId(text: String, field: String): ByteString =
    if (isId(text)) decodeHex(text) else throw invalid(field, "an id of 32 hexadecimal digits")

/** Whether the text can be sent as one word of an HTTP header. */
internal fun isHeaderWord(text: String): Boolean = text.isNotEmpty() && text.all { it in '!'..'~' }

private fun ByteString.toOkio(): okio.ByteString = okio.ByteString.of(*toByteArray())
