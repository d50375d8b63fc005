package io.kindred.android.support

import io.kindred.android.DeviceDescription
import io.kindred.android.DeviceKeys
import io.kindred.android.Kindred
import io.kindred.android.Session
import io.kindred.android.SignaturePrompt
import io.kindred.android.Storage
import io.kindred.android.device.Store
import io.kindred.android.stored.DeviceRecord
import okhttp3.Interceptor
import okhttp3.OkHttpClient
import okhttp3.Response
import java.io.IOException
import java.util.concurrent.CopyOnWriteArrayList
import java.util.concurrent.atomic.AtomicInteger

private val sharedHttp = OkHttpClient()
private val online = { _: String, chain: Interceptor.Chain -> chain.proceed(chain.request()) }

/** A device with its storage, key store and network, each of which a test can break. */
class Phone(
    val keys: HardwareKeys = HardwareKeys(),
    private val url: String = Cluster.url,
    private val http: OkHttpClient = sharedHttp,
) {
    @Volatile var bytes: ByteArray? = null

    /** Runs before and after each change to the storage or the key store. */
    @Volatile var onStep: () -> Unit = {}

    /** Handles each request to the gateway, given the last part of its method's name. */
    @Volatile var network: (String, Interceptor.Chain) -> Response = online

    var prompt: SignaturePrompt? = null
    val requests = CopyOnWriteArrayList<String>()

    /** The tokens that the gateway has issued. Requests are no measure, because a busy cluster has some repeated. */
    val renewals = AtomicInteger()

    private val storage = object : Storage {
        override suspend fun read() = bytes

        override suspend fun write(bytes: ByteArray) = step { this@Phone.bytes = bytes }
    }

    var kindred: Kindred = start()
        private set

    fun restart(): Kindred = start().also { kindred = it }

    suspend fun signIn(account: String = newAccount()): Session =
        kindred.signIn(account) { throw AssertionError("the sign-in has to wait for $it") }

    /** Links a new companion, and returns its session. */
    suspend fun link(): String = Cluster.companion { kindred.scan(it.field("qr")).approve() }

    suspend fun deviceIds(): List<String> = kindred.account().devices.map { it.id }

    fun goOffline() {
        network = { _, _ -> throw IOException("the network is down") }
    }

    fun goOnline() {
        network = online
    }

    /** Changes the stored record while the app is closed. */
    suspend fun edit(change: DeviceRecord.Builder.() -> Unit) {
        Store(storage, keys).update(change)
        restart()
    }

    private fun <T> step(change: () -> T): T {
        onStep()
        return change().also { onStep() }
    }

    private fun start(): Kindred {
        val steppedKeys = object : DeviceKeys by keys {
            override fun create(alias: String) = step { keys.create(alias) }

            override fun delete(alias: String) = step { keys.delete(alias) }
        }
        val observed = http.newBuilder().addInterceptor { chain ->
            val method = chain.request().url().pathSegments().last().also { requests += it }
            val response = network(method, chain)
            if (method == "RenewToken" && response.header("grpc-status") == null) renewals.incrementAndGet()
            response
        }
        val device = DeviceDescription("Zoë’s phone", "1.0 (β)")
        val kindred = Kindred(url, steppedKeys, storage, device, observed.build(), prompt, timeout = DEADLINE)
        kindred.gateway.optionalStep = DEADLINE
        kindred.gateway.codeRequest = DEADLINE
        return kindred
    }
}
