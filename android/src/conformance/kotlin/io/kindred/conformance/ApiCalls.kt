// Calls an app's backend, for web/tests/android.test.ts.
package io.kindred.conformance

import io.kindred.android.Kindred
import kotlinx.coroutines.channels.Channel
import okhttp3.OkHttpClient
import okhttp3.Request
import okhttp3.WebSocket
import okhttp3.WebSocketListener

/** Returns the body of a GET, the echo of a message, and the socket's close code after a sign-out by the backend. */
internal suspend fun useApi(kindred: Kindred, url: String): List<String?> {
    val http = OkHttpClient.Builder().addInterceptor(kindred.interceptor(url)).build()
    fun request(path: String) = Request.Builder().url(url + path).build()
    fun get(path: String) = http.newCall(request(path)).execute().use { it.body()?.string() }
    val received = Channel<String>(Channel.UNLIMITED)
    val listener = object : WebSocketListener() {
        override fun onMessage(webSocket: WebSocket, text: String) = received.trySend(text).getOrThrow()

        override fun onClosing(webSocket: WebSocket, code: Int, reason: String) = onMessage(webSocket, "$code")
    }
    kindred.openWebSocket(http, request("/live?room=1"), listener).send("hello")
    val answers = listOf(get("/me"), received.receive())
    get("/leave")
    return answers + received.receive()
}
