package io.kindred.android

import java.util.concurrent.Future

/**
 * A running call of [JavaKindred]. It is no `CompletableFuture`, because Android has those only from API level 24.
 *
 * `cancel` stops the call, and no listener or callback starts after it. `get` blocks, so never call it on the main
 * thread or in a listener. It wraps a failure in an `ExecutionException`.
 */
public interface KindredTask<T> : Future<T> {
    /** Calls one of the listeners when the call ends, or soon if it has ended. Returns this task. */
    public fun addCallback(
        onSuccess: JavaKindred.Listener<T>,
        onFailure: JavaKindred.Listener<Throwable>,
    ): KindredTask<T>
}
