package io.kindred.android.interop

import io.kindred.android.JavaKindred.Listener
import io.kindred.android.KindredTask
import io.kindred.android.transport.blocking
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Job
import kotlinx.coroutines.asCoroutineDispatcher
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import java.util.concurrent.Callable
import java.util.concurrent.ExecutionException
import java.util.concurrent.Executor
import java.util.concurrent.FutureTask

/** Runs coroutines for Java. Only listeners run on [executor], so a busy one delays no other call. */
internal class Tasks(private val executor: Executor) {
    private val dispatcher = executor.asCoroutineDispatcher()

    fun <T> start(work: suspend () -> T): KindredTask<T> = CoroutineTask<T>(executor).also { it.start(work) }

    fun startVoid(work: suspend () -> Unit): KindredTask<Void?> = start<Void?> {
        work()
        null
    }

    /** Waits for the listener, so that events keep their order on any executor. */
    suspend fun <T> deliver(listener: Listener<T>, value: T) {
        withContext(dispatcher) { listener.accept(value) }
    }
}

private class CoroutineTask<T>(private val executor: Executor) :
    FutureTask<T>(Callable<T> { error("the coroutine sets the result") }),
    KindredTask<T> {
    private val job = Job()

    /** Unlike `isCancelled`, it is also set for a task that has ended, whose callback may still be queued. */
    @Volatile private var isAbandoned = false

    fun start(work: suspend () -> T) {
        CoroutineScope(blocking + job).launch { complete(work) }
    }

    private suspend fun complete(work: suspend () -> T) {
        try {
            set(work())
        } catch (error: Throwable) {
            setException(error)
        }
    }

    override fun done() {
        job.cancel()
    }

    override fun cancel(mayInterruptIfRunning: Boolean): Boolean {
        isAbandoned = true
        return super<FutureTask>.cancel(false)
    }

    override fun addCallback(onSuccess: Listener<T>, onFailure: Listener<Throwable>): KindredTask<T> {
        job.invokeOnCompletion { if (!isAbandoned) executor.execute { report(onSuccess, onFailure) } }
        return this
    }

    private fun report(onSuccess: Listener<T>, onFailure: Listener<Throwable>) {
        if (isAbandoned) return
        val value =
            try {
                get()
            } catch (error: ExecutionException) {
                return onFailure.accept(error.cause ?: error)
            }
        onSuccess.accept(value)
    }
}
