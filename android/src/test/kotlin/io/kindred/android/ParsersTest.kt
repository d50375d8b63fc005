package io.kindred.android

import io.kindred.android.encoding.P256
import io.kindred.android.encoding.ScanInput
import io.kindred.android.encoding.base64Url
import io.kindred.android.encoding.parseCheckCode
import io.kindred.android.encoding.parseScanInput
import io.kindred.android.encoding.toByteString
import io.kindred.android.encoding.utf8
import io.kindred.android.rpc.Detail
import io.kindred.android.rpc.ErrorInfo
import io.kindred.android.rpc.Status
import io.kindred.android.support.failure
import io.kindred.android.transport.Frames
import io.kindred.android.transport.fromStatus
import okio.Buffer
import org.junit.Assert.assertEquals
import org.junit.Assert.assertNotNull
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.IOException
import java.math.BigInteger
import java.net.URLEncoder
import java.security.SignatureException
import kotlin.random.Random

class ParsersTest {
    private val random = Random(1)
    private val cases = 300

    private val wrappings = listOf<(String) -> String>(
        { it },
        { "\ufeff$it\r\n" },
        { "“$it”." },
        { "> " + it.chunked(40).joinToString("\n> ") },
        { URLEncoder.encode(it, "UTF-8") },
        { it.replace("&", "&amp;") },
        { it.replace("&", "\\u0026").replace("/", "\\/") },
        { text -> text.map { it + 0xfee0 }.joinToString("\u200b") },
    )

    private fun newQr(): Pair<ScanInput.Qr, String> {
        val key = if (random.nextBoolean()) random.nextBytes(32) else byteArrayOf(3) + random.nextBytes(32)
        val (r, k, n) = listOf(random.nextBytes(34), key, random.nextBytes(24)).map { it.toByteString() }
        return ScanInput.Qr(r, k, n) to "kindred://link/1?r=${r.base64Url()}&k=${k.base64Url()}&n=${n.base64Url()}&g=eu"
    }

    private fun damage(bytes: ByteArray) = bytes.copyOf(random.nextInt(1, bytes.size + 2)).also { copy ->
        repeat(random.nextInt(3)) { copy[random.nextInt(copy.size)] = random.nextInt().toByte() }
    }

    @Test
    fun `a payload survives both forms and every wrapping`() = repeat(cases) {
        val (qr, payload) = newQr()
        val link = "https://link.example.com/link#"
        val forms = listOf(payload, link + payload, link + URLEncoder.encode(payload, "UTF-8"))
        val text = wrappings.random(random)(forms.random(random))
        assertEquals(text, qr, parseScanInput(text))
        assertEquals("eu", (parseScanInput(payload) as ScanInput.Qr).region)
        assertEquals(qr, parseScanInput("[${payload.take(30)}…]($payload)"))
        failure<KindredException.InvalidInput> { parseScanInput("$payload ${newQr().second}") }
    }

    @Test
    fun `codes survive every wrapping`() = repeat(cases) {
        val letters = List(8) { "BCDFGHJKLMNPQRSTVWXZ".random(random) }.joinToString("")
        val wrap = wrappings.random(random)
        assertEquals(ScanInput.Code(letters), parseScanInput(wrap(letters.lowercase().chunked(4).joinToString("-"))))
        val digits = List(6) { random.nextInt(10) }.joinToString("")
        assertEquals(digits, parseCheckCode(wrap(digits.chunked(3).joinToString("-"))))
    }

    @Test
    fun `any other text is parsed or refused as invalid`() {
        val pieces = "% %f %E2%80 & &# &#x110000; &#xd800; \\ \\u12 \$1 … r= k= kindred://link/1? \ud83d".split(' ')
        val texts = List(cases) { String(damage(newQr().second.toByteArray())) } +
            List(cases) { List(random.nextInt(12)) { pieces.random(random) }.joinToString("") } +
            pieces.map { it.repeat(Limits.PASTED_QR_CHARS / it.length) } +
            (newQr().second + " ".repeat(Limits.PASTED_QR_CHARS))
        val errors = texts.map { runCatching { parseScanInput(it) }.exceptionOrNull() }
        assertEquals(emptyList<Throwable>(), errors.filter { it != null && it !is KindredException.InvalidInput })
        assertNotNull(errors.last())
    }

    @Test
    fun `frames are read whole, and a broken body is an IOException`() = repeat(cases) {
        val messages = List(random.nextInt(4)) { random.nextBytes(random.nextInt(200)) }
        val trailers = Frames.encode("Grpc-Status: 0\r\nx:a:b\r\n".toByteArray()).also { it[0] = 0x80.toByte() }
        val body = messages.fold(ByteArray(0)) { bytes, message -> bytes + Frames.encode(message) } + trailers
        val read = mutableListOf<List<Byte>>()
        assertEquals(
            mapOf("grpc-status" to "0", "x" to "a:b"),
            Frames.read(Buffer().write(body)) {
                read += it.asList()
            },
        )
        assertEquals(messages.map { it.asList() }, read)
        failure<IOException> { Frames.read(Buffer().write(body.copyOf(random.nextInt(body.size)))) {} }
        val error = runCatching { Frames.read(Buffer().write(damage(body))) {} }.exceptionOrNull()
        assertTrue("$error", error == null || error is IOException)
    }

    @Test
    fun `a frame over the limit is refused before it is read`() {
        val body = Buffer().write(Frames.encode(ByteArray(Limits.FRAME_BYTES + 1)))
        failure<IOException> { Frames.read(body) { throw AssertionError() } }
        assertEquals(Limits.FRAME_BYTES + 1L, body.size())
    }

    @Test
    fun `no status is a success or a sign-out by mistake`() {
        fun status(reason: String): ByteArray {
            val info = ErrorInfo.newBuilder().setDomain("kindred").setReason(reason).build().toByteString()
            val detail = Detail.newBuilder().setTypeUrl("type.googleapis.com/google.rpc.ErrorInfo").setValue(info)
            return Status.newBuilder().addDetails(detail).build().toByteArray()
        }

        fun decode(bytes: ByteArray) = checkNotNull(
            fromStatus("url", mapOf("grpc-status" to "16", DETAILS to bytes.toByteString().base64Url())::get),
        )
        assertEquals(Reason.OUTCOME_UNKNOWN, decode(status("SIGNED_OUT")).reason)
        assertEquals(mapOf("reason" to "NEWER"), decode(status("NEWER")).metadata)
        assertEquals(Reason.UNREACHABLE, decode("text".utf8().toByteArray()).reason)
        repeat(cases) { assertTrue(decode(damage(status("SIGNED_OUT"))).reason != Reason.SIGNED_OUT) }
    }

    @Test
    fun `a DER signature keeps its values whatever their length`() = repeat(cases) {
        val values = List(2) { BigInteger(1, random.nextBytes(random.nextInt(1, 33))) }
        val integers = values.map { it.toByteArray() }.flatMap { listOf(2, it.size.toByte()) + it.asList() }
        val der = (listOf(0x30, integers.size.toByte()) + integers).toByteArray()
        assertEquals(values, P256.rawSignature(der).chunked(32).map { BigInteger(1, it.toByteArray()) })
        failure<SignatureException> { P256.rawSignature(der.copyOf(random.nextInt(der.size))) }
    }

    private companion object {
        const val DETAILS = "grpc-status-details-bin"
    }
}
