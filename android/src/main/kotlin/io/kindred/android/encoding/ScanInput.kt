package io.kindred.android.encoding

import com.google.protobuf.ByteString
import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.invalid

/** What the owner scanned, opened, pasted or typed. */
internal sealed interface ScanInput {
    /** [nonce] is for the proof of the scan. It is null if the payload has none, or a damaged one. */
    data class Qr(val reference: ByteString, val deviceKey: ByteString, val nonce: ByteString?) : ScanInput {
        val ticket: ByteString get() = reference.substring(0, Limits.ID_BYTES)

        /** A hint for Diagnose. It is no part of the code's identity, because pasted text may run into it. */
        var region = ""
    }

    data class Code(val letters: String) : ScanInput
}

private const val REFERENCE_BYTES = 34
private const val NONCE_BYTES = 24
private const val CODE_ALPHABET = "BCDFGHJKLMNPQRSTVWXZ"
private const val QR_PREFIX = "kindred://link/1?"
private val CODE = Regex("[$CODE_ALPHABET${CODE_ALPHABET.lowercase()}]{8}")
private val CHECK_CODE = Regex("[0-9]{6}")
private val REGION = Regex("(?:^|&)g=([A-Za-z0-9_.-]{1,${Limits.LABEL_BYTES}})")
private val ELLIPSIS = listOf("…", "...")

internal fun parseScanInput(text: String): ScanInput {
    if (text.length > Limits.PASTED_QR_CHARS) throw invalid("qr", "at most ${Limits.PASTED_QR_CHARS} characters")
    val cleaned = PastedText.clean(text)
    if (text.length > Limits.PASTED_CODE_BYTES || cleaned.any { it in "/=" }) return parseQr(cleaned)
    val letters = cleaned.trim('_').replace("-", "")
    if (text.utf8().size() > Limits.PASTED_CODE_BYTES || !CODE.matches(letters)) {
        throw invalid("code", "eight letters of $CODE_ALPHABET")
    }
    return ScanInput.Code(letters.uppercase())
}

internal fun parseCheckCode(text: String): String {
    val digits = if (text.length > Limits.PASTED_CODE_BYTES) "" else PastedText.clean(text).replace("-", "")
    if (!CHECK_CODE.matches(digits)) throw invalid("recovery", "a recovery's id, or its check code of six digits")
    return digits
}

/** The payload may be anywhere in the text, as it is in the fragment of an HTTPS link. */
private fun parseQr(text: String): ScanInput.Qr {
    // A link in Markdown or HTML holds the payload twice, and its label may be shortened with an ellipsis.
    val queries = text.split(QR_PREFIX, ignoreCase = true).drop(1).distinct()
    val complete =
        queries.filterNot { query ->
            val end = query.indexOfAny(ELLIPSIS)
            end >= 0 && queries.any { it != query && it.regionMatches(0, query, 0, end) }
        }
    val copies = complete.map(::parseQuery)
    val first = copies.firstOrNull() ?: throw invalidQr("not a Kindred QR code; its text contains $QR_PREFIX")
    if (copies.any { it.reference != first.reference || it.deviceKey != first.deviceKey }) {
        throw invalidQr("the text holds different QR codes; copy only one")
    }
    return first
}

private fun parseQuery(query: String): ScanInput.Qr {
    fun values(name: String) = Regex("(?:^|&)$name=([A-Za-z0-9_.-]*)").findAll(query).mapNotNull { match ->
        // Only one spelling of each value is valid, so that a damaged last digit is noticed.
        decodeBase64(match.groupValues[1])?.takeIf { it.base64Url() == match.groupValues[1] }
    }

    fun damaged(what: String) = invalidQr("the QR code's $what is missing or damaged; copy the text again")

    // A redirector's own parameters follow the payload and may reuse a name, but not with a value of this size.
    return ScanInput.Qr(
        reference = values("r").singleOrNull { it.size() == REFERENCE_BYTES } ?: throw damaged("reference (r)"),
        deviceKey = values("k").singleOrNull(::isDeviceKey) ?: throw damaged("device key (k)"),
        nonce = values("n").firstOrNull { it.size() == NONCE_BYTES },
    ).apply { region = REGION.find(query)?.groupValues?.get(1).orEmpty() }
}

/** Whether the bytes have the form of an Ed25519 key or a compressed P-256 point. */
private fun isDeviceKey(key: ByteString) = key.size() == 32 || (key.size() == 33 && key.byteAt(0) in 2..3)

private fun invalidQr(advice: String) = KindredException.InvalidInput(advice, mapOf("field" to "qr"))
