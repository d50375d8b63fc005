package io.kindred.android.device

import kotlinx.coroutines.sync.Mutex
import kotlinx.coroutines.sync.withLock
import java.util.concurrent.atomic.AtomicInteger

/** A mutex whose holder can see that others wait for it. */
internal class EnrollmentLock {
    private val mutex = Mutex()
    private val users = AtomicInteger()

    val isContended: Boolean get() = users.get() > 1

    suspend fun <T> withLock(action: suspend () -> T): T {
        users.incrementAndGet()
        try {
            return mutex.withLock { action() }
        } finally {
            users.decrementAndGet()
        }
    }
}
