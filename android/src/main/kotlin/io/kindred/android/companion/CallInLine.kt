package io.kindred.android.companion

import io.kindred.android.KindredException
import io.kindred.android.Limits
import io.kindred.android.device.EnrollmentLock
import io.kindred.android.transport.Call
import io.kindred.android.transport.Operation

/** Postpones its deadline while the gateway keeps its place in line, unless another call waits for [lock]. */
internal class CallInLine<Reply : Any>(private val call: Call<Reply>, private val lock: EnrollmentLock) :
    Call<Reply> by call {
    override suspend fun repair(error: KindredException, operation: Operation): Boolean {
        if (error is KindredException.Unavailable && error.metadata["waiting"] == "true" && !lock.isContended) {
            // Jitter may double the delay.
            operation.allow(maxOf(error.retryAfter * 2, Limits.BACKOFF_MAX) + Limits.ATTEMPT_IDLE)
        }
        return call.repair(error, operation)
    }
}
