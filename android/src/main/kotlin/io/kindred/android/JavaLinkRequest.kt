package io.kindred.android

import io.kindred.android.interop.Tasks
import io.kindred.android.interop.millisOrNull

/** [LinkRequest] for Java. */
public class JavaLinkRequest internal constructor(private val request: LinkRequest, private val tasks: Tasks) {
    /** See [LinkRequest.ticket]. */
    public val ticket: String get() = request.ticket

    /** See [LinkRequest.device]. */
    public val device: DeviceDescription get() = request.device

    /** See [LinkRequest.deviceKey]. */
    public val deviceKey: ByteArray get() = request.deviceKey

    /** See [LinkRequest.location]. */
    public val location: String get() = request.location

    /** See [LinkRequest.context]. */
    public val context: RequestContext? get() = request.context

    /** See [LinkRequest.duringIncident]. */
    public val duringIncident: Boolean get() = request.duringIncident

    /** See [LinkRequest.number]. */
    public val number: String? get() = request.number

    /** See [LinkRequest.expiresAtMillis]. */
    public val expiresAtMillis: Long get() = request.expiresAtMillis

    /** See [LinkRequest.companions]. */
    public val companions: Int get() = request.companions

    /** See [LinkRequest.companionLimit]. */
    public val companionLimit: Int get() = request.companionLimit

    /** See [LinkRequest.lookalikes]. */
    public val lookalikes: List<Device> get() = request.lookalikes

    /** [LinkRequest.lifetime], or 0 for no limit. */
    public val lifetimeMillis: Long get() = request.lifetime?.inWholeMilliseconds ?: 0

    /** See [LinkRequest.approve]. */
    @JvmOverloads
    public fun approve(envelope: ByteArray? = null, replaces: String? = null): KindredTask<String> =
        approveFor(0, envelope, replaces)

    /** See [LinkRequest.approveFor]. */
    @JvmOverloads
    public fun approveFor(
        lifetimeMillis: Long,
        envelope: ByteArray? = null,
        replaces: String? = null,
    ): KindredTask<String> {
        // The caller may wipe a secret as soon as this returns.
        val bytes = envelope?.copyOf() ?: ByteArray(0)
        return tasks.start { request.approveFor(lifetimeMillis.millisOrNull(), bytes, replaces) }
    }

    /** See [LinkRequest.deny]. */
    public fun deny(): KindredTask<Void?> = tasks.startVoid { request.deny() }
}
