package io.kindred.android

import io.kindred.android.support.Cluster
import io.kindred.android.support.DEADLINE
import io.kindred.android.support.Phone
import io.kindred.android.support.newAccount
import io.kindred.android.support.test
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.async
import kotlinx.coroutines.channels.Channel
import kotlinx.coroutines.channels.ReceiveChannel
import kotlinx.coroutines.channels.toList
import kotlinx.coroutines.launch
import org.junit.Assert.assertEquals
import org.junit.Assert.assertTrue
import org.junit.Test
import java.io.IOException
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.milliseconds

class WatchTest {
    private val phone = Phone()

    private fun CoroutineScope.watch(): ReceiveChannel<AccountEvent> = Channel<AccountEvent>(Channel.UNLIMITED).apply {
        launch { phone.kindred.watch().collect(::send) }.invokeOnCompletion(::close)
    }

    private suspend inline fun <reified E : AccountEvent> ReceiveChannel<AccountEvent>.next(
        matches: (E) -> Boolean = { true },
    ): E {
        while (true) return (receive() as? E)?.takeIf(matches) ?: continue
    }

    @Test
    fun `a planned restart of the gateway is no outage`() = test {
        fun start(port: String) = Cluster.start("gateway", "--open-registration", "--listen", "127.0.0.1:$port")
        val first = start("0")
        val port = first.port()
        val device = Phone(url = "http://127.0.0.1:$port")
        device.kindred.signIn(newAccount())
        device.kindred.gateway.restartGrace = DEADLINE
        val events = Channel<AccountEvent>(Channel.UNLIMITED)
        val watching = launch { device.kindred.watch().collect(events::send) }
        events.next<AccountEvent.Updated>()
        suspend fun linkWithoutOutage() {
            device.link()
            val event = events.next<AccountEvent> { it is AccountEvent.DeviceAdded || it is AccountEvent.Reconnecting }
            assertTrue("$event", event is AccountEvent.DeviceAdded)
        }
        first.use { linkWithoutOutage() }
        start(port).use { linkWithoutOutage() }
        watching.cancel()
    }

    @Test
    fun `a watch reports a code, the new device, a recovery and the sign-out`() = test {
        val purposes = mutableListOf<Purpose>()
        phone.prompt = SignaturePrompt { purposes.add(it.purpose) }
        val account = phone.restart().signIn(newAccount()).account
        val events = watch()
        assertEquals(listOf(true), events.next<AccountEvent.Updated>().account.devices.map { it.isCurrent })
        val laptop = Cluster.companion("--code", "--account", account) { companion ->
            val requested = events.next<AccountEvent.LinkRequested>()
            val request = phone.kindred.scan(companion.field("code"))
            assertEquals(requested.ticket to requested.device, request.ticket to request.device)
            assertEquals(companion.field("number"), request.number)
            request.approve()
        }
        assertEquals(1, purposes.count { it == Purpose.SCAN })
        val added = events.next<AccountEvent.DeviceAdded>()
        assertEquals(laptop to true, added.device.id to added.isApprovedHere)

        val successor = async { Phone().kindred.signIn(account, endCompanions = true) }
        val recovery = events.next<AccountEvent.RecoveryRequested>().recovery
        assertTrue(recovery.endsCompanions)
        assertTrue(phone.kindred.approveRecovery(recovery.checkCode))
        val last = events.toList().last() as AccountEvent.SignedOut
        assertEquals(account to SignOut.Cause.PRIMARY_REPLACED, last.signOut.account to last.signOut.reason)
        assertEquals(emptySet<String>(), phone.keys.stored.keys)
        assertEquals(account, successor.await().account)
    }

    @Test
    fun `a watch reconnects, and reports a device from before its start once`() = test {
        val account = phone.signIn().account
        val laptop = phone.link()
        var failures = 2
        phone.network = { method, chain ->
            if (method == "WatchAccount" && failures-- > 0) throw IOException("the network is down")
            chain.proceed(chain.request())
        }
        val events = watch()
        assertEquals(laptop, events.next<AccountEvent.DeviceAdded>().device.id)
        assertEquals(Reason.UNREACHABLE, events.next<AccountEvent.Reconnecting>().cause.reason)
        events.next<AccountEvent.Reconnected>()
        Cluster.ctl("account", account, "lock")
        events.next<AccountEvent.Updated> { it.account.isLocked }
        Cluster.ctl("account", account, "unlock")

        val later = watch()
        later.next<AccountEvent.Updated>()
        phone.kindred.deleteAccount()
        assertEquals(emptyList<Any>(), later.toList().filterIsInstance<AccountEvent.DeviceAdded>())
        assertEquals(SignOut.Cause.ACCOUNT_DELETED, events.next<AccountEvent.SignedOut>().signOut.reason)
    }

    @Test
    fun `a watch offers to wait, and if it is queued, is connected from its first message`() = test {
        phone.signIn()
        val type = "application/grpc-web+proto"
        phone.network = { _, chain ->
            val response = chain.proceed(chain.request()).newBuilder()
            val offersToWait = chain.request().header("accept") == "$type; wait=25"
            if (offersToWait) response.header("content-type", "$type; state=queued")
            response.build()
        }
        val events = watch()
        events.next<AccountEvent.Reconnecting> { it.cause.reason == Reason.OVERLOADED }
        phone.link()
        events.next<AccountEvent.Reconnected>()
        phone.kindred.signOut()
        events.next<AccountEvent.SignedOut>()
    }

    @Test
    fun `a watch outlasts a refusal`() = test {
        val account = phone.signIn().account
        // The phone has no token yet, and a locked account issues none.
        Cluster.ctl("account", account, "lock")
        val events = watch()
        events.next<AccountEvent.Reconnecting> { it.cause.reason == Reason.ACCOUNT_LOCKED }
        Cluster.ctl("account", account, "unlock")
        events.next<AccountEvent.Reconnected>()
        phone.kindred.signOut()
        events.next<AccountEvent.SignedOut>()
    }

    @Test
    fun `a watch polls if an interceptor holds back its response`() = test {
        phone.signIn()
        phone.kindred.gateway.streamIdle = 500.milliseconds
        phone.network = { _, chain ->
            val request = chain.request().newBuilder()
            if (chain.request().header(STREAM_MS) != null) {
                request.header(STREAM_MS, "1000")
                phone.kindred.gateway.streamIdle = DEADLINE
            }
            // With the real limit, heartbeats keep the read from timing out.
            val response = chain.withReadTimeout(0, TimeUnit.SECONDS).proceed(request.build())
            // HttpLoggingInterceptor does this when it logs bodies.
            response.use { it.newBuilder().body(it.peekBody(Long.MAX_VALUE)).build() }
        }
        val events = watch()
        events.next<AccountEvent.Updated>()
        val laptop = phone.link()
        assertEquals(laptop, events.next<AccountEvent.DeviceAdded>().device.id)
        phone.kindred.signOut()
        events.next<AccountEvent.SignedOut>()
    }

    private companion object {
        const val STREAM_MS = "kindred-stream-ms"
    }
}
