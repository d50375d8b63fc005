package io.kindred.android.transport

import io.kindred.android.KindredException
import kotlinx.coroutines.CoroutineDispatcher
import kotlinx.coroutines.asCoroutineDispatcher
import kotlinx.coroutines.channels.Channel
import kotlinx.coroutines.channels.awaitClose
import kotlinx.coroutines.channels.trySendBlocking
import kotlinx.coroutines.delay
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.buffer
import kotlinx.coroutines.flow.callbackFlow
import kotlinx.coroutines.launch
import okhttp3.ConnectionPool
import okhttp3.HttpUrl
import okhttp3.MediaType
import okhttp3.OkHttpClient
import okhttp3.Request
import okhttp3.RequestBody
import okhttp3.Response
import java.io.IOException
import java.io.InterruptedIOException
import java.util.concurrent.Executors
import java.util.concurrent.TimeUnit
import java.util.concurrent.atomic.AtomicBoolean
import java.util.concurrent.atomic.AtomicReference
import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeSource

/**
 * The threads for all blocking work. The interceptor blocks threads of OkHttp's dispatcher or of `Dispatchers.IO` while
 * it renews a token, so a renewal that needed one of those could wait forever.
 */
private val threads = Executors.newCachedThreadPool { Thread(it, "kindred").apply { isDaemon = true } }
internal val blocking: CoroutineDispatcher = threads.asCoroutineDispatcher()

internal val HttpUrl.origin: String get() = "${scheme()}://${host()}:${port()}"

/** The URL without credentials, query and fragment. */
internal val HttpUrl.bare: HttpUrl get() = newBuilder().username("").password("").query(null).fragment(null).build()

/** Makes single gRPC-Web exchanges. */
internal class GrpcWeb(private val url: String, http: OkHttpClient, private val onDpopNonce: (String?) -> Unit) {
    private val http = http.newBuilder().followRedirects(false).callTimeout(0, TimeUnit.MILLISECONDS).build()
    private val pool = AtomicReference(http.connectionPool())

    /**
     * Emits [StreamItem.Opened] and the messages. Fails unless the status is OK, and after [idle] without a byte.
     *
     * @param responseTimeout An app's interceptor that reads the whole body, as a logger does, never returns a stream.
     */
    fun <Reply : Any> exchange(
        call: Call<Reply>,
        attempt: Attempt,
        idle: Duration,
        responseTimeout: Duration = Duration.INFINITE,
    ): Flow<StreamItem<Reply>> = callbackFlow {
        val request = Request.Builder().url("$url/${call.method.name}").header("x-grpc-web", "1")
        for ((name, value) in attempt.headers) request.header(name, value)
        request.post(RequestBody.create(CONTENT_TYPE, Frames.encode(attempt.message.toByteArray())))
        val connections = pool.get()
        val client = http.newBuilder().connectionPool(connections)
        client.readTimeout(idle.inWholeMilliseconds, TimeUnit.MILLISECONDS)
        val exchange = client.build().newCall(request.build())
        val silenceStart = TimeSource.Monotonic.markNow() + SILENCE
        val isAnswered = AtomicBoolean()
        val watchdog = launch {
            delay(responseTimeout)
            close(explain(InterruptedIOException("timed out")))
        }
        // One thread owns the response, because OkHttp lets another thread cancel it but not close it.
        threads.execute {
            val result = runCatching {
                exchange.execute().use { response ->
                    watchdog.cancel()
                    isAnswered.set(true)
                    read(call, response) { trySendBlocking(it) }
                }
            }
            if (result.exceptionOrNull() is InterruptedIOException) abandon(connections)
            close(result.exceptionOrNull()?.let(::explain))
        }
        awaitClose {
            exchange.cancel()
            if (!isAnswered.get() && silenceStart.hasPassedNow()) abandon(connections)
        }
    }.buffer(Channel.RENDEZVOUS)

    /**
     * OkHttp keeps using an HTTP/2 connection that has gone silent, as after a change of networks. It may only be slow,
     * and may carry the app's own requests, so it stays open while later exchanges use a new pool.
     */
    private fun abandon(connections: ConnectionPool) {
        if (!pool.compareAndSet(connections, ConnectionPool())) return
        if (connections !== http.connectionPool()) threads.execute(connections::evictAll)
    }

    private fun <Reply : Any> read(call: Call<Reply>, response: Response, send: (StreamItem<Reply>) -> Unit) {
        onDpopNonce(response.header("dpop-nonce"))
        call.onHeaders { response.header(it) }
        if (response.header("grpc-status") != null) {
            fromStatus(url) { response.header(it) }?.let { throw it }
            return
        }
        val isGrpc = response.code() == 200 && response.header("content-type").orEmpty().startsWith("application/grpc")
        val body = response.body()?.takeIf { isGrpc }
            ?: throw tooLarge(url, response) ?: fromIntermediary(url, response.code())
        // A watch that the gateway has queued opens with its first message.
        var isQueued = "state=queued" in response.header("content-type").orEmpty()
        send(if (isQueued) StreamItem.Retrying(queued()) else StreamItem.Opened)
        val trailers = Frames.read(body.source()) {
            if (isQueued) send(StreamItem.Opened)
            isQueued = false
            send(StreamItem.Message(call.method.parser.parseFrom(it)))
        }
        fromStatus(url, trailers::get)?.let { throw it }
    }

    private fun explain(error: Throwable): Throwable {
        if (error is KindredException || error !is IOException) return error
        return unreachable(url, error.message ?: error.javaClass.simpleName, error)
    }

    private companion object {
        val CONTENT_TYPE: MediaType = MediaType.get("application/grpc-web+proto")

        /** An exchange that is cancelled sooner says nothing about its connection. */
        val SILENCE = 2.seconds
    }
}
