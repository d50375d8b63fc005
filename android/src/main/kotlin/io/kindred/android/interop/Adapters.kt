// Turns what Java supplies into the types of the Kotlin API.
package io.kindred.android.interop

import io.kindred.android.JavaKindred
import io.kindred.android.SignaturePrompt
import io.kindred.android.SignatureRequest
import io.kindred.android.Storage
import io.kindred.android.transport.blocking
import kotlinx.coroutines.runInterruptible
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds

internal fun Long.millisOrNull(): Duration? = if (this == 0L) null else milliseconds

internal class StorageAdapter(private val storage: JavaKindred.BlockingStorage) : Storage {
    override suspend fun read(): ByteArray? = storage.read()

    override suspend fun write(bytes: ByteArray) = storage.write(bytes)

    override fun toString(): String = storage.toString()
}

internal class PromptAdapter(
    private val foreground: JavaKindred.BlockingPrompt?,
    private val background: JavaKindred.BlockingPrompt?,
) : SignaturePrompt {
    override suspend fun confirm(request: SignatureRequest): Boolean = ask(foreground, request)

    override suspend fun confirmBackground(request: SignatureRequest): Boolean = ask(background, request)

    private suspend fun ask(prompt: JavaKindred.BlockingPrompt?, request: SignatureRequest): Boolean =
        prompt == null || runInterruptible(blocking) { prompt.confirm(request) }
}
