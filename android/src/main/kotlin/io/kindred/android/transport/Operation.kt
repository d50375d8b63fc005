package io.kindred.android.transport

import io.kindred.android.Purpose
import kotlin.time.ComparableTimeMark
import kotlin.time.Duration
import kotlin.time.TimeSource

/** One public call, with its deadline and what its signatures are for. One coroutine uses it at a time. */
internal class Operation(val purpose: Purpose, timeout: Duration, private val parent: Operation? = null) {
    /** When the public call began. */
    val start: ComparableTimeMark = parent?.start ?: TimeSource.Monotonic.markNow()
    private var deadline = TimeSource.Monotonic.markNow() + timeout

    /** Whether the prompt has allowed a signature of this call. */
    var isConfirmed: Boolean = parent?.isConfirmed ?: false
        private set

    val remaining: Duration get() = -deadline.elapsedNow()

    /** A part of this call that may take at most [timeout]. */
    fun step(timeout: Duration) = Operation(purpose, minOf(timeout, remaining), this)

    /** Runs a prompt, whose time does not count against the deadline. */
    suspend fun prompt(ask: suspend () -> Boolean): Boolean {
        val asked = TimeSource.Monotonic.markNow()
        var isAllowed = false
        try {
            isAllowed = ask()
            return isAllowed
        } finally {
            for (operation in generateSequence(this) { it.parent }) {
                operation.deadline += asked.elapsedNow()
                operation.isConfirmed = operation.isConfirmed || isAllowed
            }
        }
    }
}
