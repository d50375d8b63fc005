package io.kindred.android.transport

import com.google.protobuf.MessageLite
import com.google.protobuf.Parser
import io.kindred.android.KindredException

/** [name] is the full gRPC name, without the leading slash. */
internal class Method<Reply : Any>(val name: String, val parser: Parser<Reply>)

internal class Attempt(val message: MessageLite, val headers: Map<String, String> = emptyMap()) {
    fun withHeaders(more: Map<String, String>) = Attempt(message, headers + more)
}

/** One logical RPC, which may take several attempts. */
internal interface Call<Reply : Any> {
    val method: Method<Reply>

    suspend fun prepare(operation: Operation): Attempt

    /** Receives the headers of each response, on any thread. */
    fun onHeaders(header: (String) -> String?) {}

    /** Reacts to a failure. Returns true if the next attempt will differ and should follow at once. */
    suspend fun repair(error: KindredException, operation: Operation): Boolean = false
}

/** A call that needs no credentials. */
internal class PlainCall<Reply : Any>(override val method: Method<Reply>, private val message: MessageLite) :
    Call<Reply> {
    override suspend fun prepare(operation: Operation) = Attempt(message)
}

internal sealed interface StreamItem<out Reply> {
    data object Opened : StreamItem<Nothing>

    class Message<Reply>(val reply: Reply) : StreamItem<Reply>

    class Retrying(val cause: KindredException) : StreamItem<Nothing>
}
