package io.kindred.android

import io.kindred.android.companion.Join
import io.kindred.android.companion.Link
import io.kindred.android.companion.cancelLink
import io.kindred.android.companion.pairingTerms
import io.kindred.android.companion.resumeLink
import io.kindred.android.device.Client
import io.kindred.android.device.Login
import io.kindred.android.device.RecoveryCompletion
import io.kindred.android.device.SignIn
import io.kindred.android.device.Signer
import io.kindred.android.device.Store
import io.kindred.android.device.checkSessionSilently
import io.kindred.android.encoding.parseId
import io.kindred.android.encoding.parseScanInput
import io.kindred.android.encoding.utf8
import io.kindred.android.session.AccountWatch
import io.kindred.android.session.DpopInterceptor
import io.kindred.android.session.approveRecovery
import io.kindred.android.session.authorize
import io.kindred.android.session.deleteAccount
import io.kindred.android.session.identity
import io.kindred.android.session.list
import io.kindred.android.session.objectToRecovery
import io.kindred.android.session.openWebSocket
import io.kindred.android.session.scan
import io.kindred.android.session.signOut
import io.kindred.android.session.toAccount
import io.kindred.android.session.toState
import io.kindred.android.session.unlink
import io.kindred.android.session.unlinkOthers
import io.kindred.android.status.diagnose
import io.kindred.android.status.diagnoseCredentials
import io.kindred.android.status.healthHeaders
import io.kindred.android.status.report
import io.kindred.android.status.serviceStatus
import io.kindred.android.status.toSignOutWarning
import io.kindred.android.transport.Gateway
import io.kindred.android.transport.bare
import io.kindred.android.transport.origin
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.catch
import kotlinx.coroutines.flow.distinctUntilChanged
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.flow.map
import kotlinx.coroutines.sync.withLock
import okhttp3.HttpUrl
import okhttp3.Interceptor
import okhttp3.OkHttpClient
import okhttp3.Request
import okhttp3.WebSocket
import okhttp3.WebSocketListener
import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds

/**
 * A device of one Kindred account, as its primary or a companion. Create one instance per storage, and keep it for the
 * life of the process. From Java, use [JavaKindred].
 *
 * Its functions are main-safe and cancellable, call back in the caller's context, and fail with a [KindredException].
 * It does no work between calls, so a cancelled call is never sent again, and there is nothing to close.
 *
 * ```kotlin
 * import android.content.Context
 * import android.os.Build
 * import java.io.File
 *
 * fun createKindred(context: Context, keys: DeviceKeys) = Kindred(
 *     url = "https://link.example.com",
 *     keys = keys,
 *     storage = FileStorage(File(context.noBackupFilesDir, "kindred")),
 *     device = DeviceDescription(name = Build.MODEL, appVersion = "1.0"),
 * )
 * ```
 *
 * @param url The URL of the public gateway.
 * @param keys Holds the device key, normally in the Android Keystore.
 * @param storage Holds the session. Keep it out of backups, because a restored session would lack its key.
 * @param device How this phone appears in the account's list of devices.
 * @param http The app's client, for its connections, proxy and certificates. Its interceptors must not replace the
 *   `Authorization` header of requests to the gateway.
 * @param prompt Asked before each signature. With null, the library signs without asking.
 * @param clusterId The only cluster to sign for, in hexadecimal. By default it is the first one seen.
 * @param timeout The initial deadline of calls, which must be positive.
 */
public class Kindred(
    url: String,
    keys: DeviceKeys,
    storage: Storage,
    device: DeviceDescription,
    http: OkHttpClient = OkHttpClient(),
    prompt: SignaturePrompt? = null,
    clusterId: String? = null,
    timeout: Duration = 30.seconds,
) {
    /** The deadline of each later call, including its retries and excluding its prompts. */
    @Volatile
    public var timeout: Duration = checked(timeout)
        set(value) {
            field = checked(value)
        }

    internal val gateway = Gateway(parseUrl(url, "url").bare, http)
    private val store = Store(storage, keys)
    private val client =
        Client(
            gateway = gateway,
            store = store,
            signer = Signer(keys, prompt, store),
            device = checked(device),
            configuredCluster = clusterId?.let { parseId(it, "clusterId") },
            timeout = { this.timeout },
        )

    init {
        gateway.headers = healthHeaders(device, emptyMap())
    }

    /**
     * Up to four labels by which health groups this device, such as a release channel. The library adds `os` and
     * `os_version`. A name has 1 to 24 of the characters `a-z`, `0-9` and `_`, and a value 1 to 64 bytes. Setting
     * others throws [KindredException.InvalidInput]. Never put a user's id in a label.
     */
    @Volatile
    public var labels: Map<String, String> = emptyMap()
        set(value) {
            gateway.headers = healthHeaders(client.device, value)
            field = value.toMap()
        }

    /** Sends history to companions after they are linked, or receives it. */
    public val handoffs: Handoffs = Handoffs(client)

    /**
     * The stored state, and then each change. It needs no network. Only a call or [watch] learns of a sign-out, or that
     * the cluster does not know the session.
     */
    public val state: Flow<DeviceState> = store.records.map { it.toState() }.distinctUntilChanged()

    /**
     * Makes this device the primary of [account], by registering or recovering it. After any failure or crash, call it
     * again. The wait for a recovery has no deadline. A cancellation pauses it, and [abandonRecovery] ends it.
     *
     * ```kotlin
     * suspend fun afterLogin(kindred: Kindred, userId: String, idToken: String): Session =
     *     kindred.signIn(userId, ownerToken = idToken) { recovery ->
     *         println("Enter ${recovery.checkCode} on your old phone, or wait.")
     *     }
     * ```
     *
     * @param account The user's id in your login, in 1 to 64 bytes of UTF-8. By default it must be the JWT's `sub`.
     * @param ownerToken A JWT from the operator's identity provider. Open registration needs none.
     * @param endCompanions Whether a recovery also ends all companions. Null keeps them, or keeps the choice of the
     *   pending recovery. Another choice starts the waiting period again.
     * @param confirmIncident After [KindredException.IncidentOpen], the incident that the user has confirmed.
     * @param onWaiting Called if the recovery cannot complete at once. Show its check code and when it will be ready.
     * @throws KindredException.Refused With [Reason.RECOVERY_OBJECTED] or [Reason.RECOVERY_ENDED] if the recovery
     *   fails, and with [Reason.ALREADY_LINKED] if this device is a companion, or signed in to another account.
     *   [Reason.PROOF_INVALID] with the `credential` `owner_token` in its metadata means that the user must log in
     *   again, as after any sign-out on the account.
     */
    public suspend fun signIn(
        account: String,
        ownerToken: String? = null,
        endCompanions: Boolean? = null,
        confirmIncident: String? = null,
        onWaiting: suspend (Recovery) -> Unit = {},
    ): Session = SignIn(client, Login(account, ownerToken), endCompanions, confirmIncident).run(onWaiting)

    /** Continues the wait of [signIn] while the state is [DeviceState.Recovering]. It needs no new login. */
    public suspend fun resumeSignIn(
        confirmIncident: String? = null,
        onWaiting: suspend (Recovery) -> Unit = {},
    ): Session {
        client.checkSessionSilently()
        val record = store.read()
        val account = if (record.hasSignedIn()) record.signedIn.account else record.recovering.account
        return RecoveryCompletion(client, confirmIncident).await(account, client.operation(Purpose.SIGN_IN), onWaiting)
    }

    /**
     * Gives up this device's recovery, also offline, so that [resumeSignIn] cannot complete it. The account's devices
     * see it until they object or it expires. If it has just completed unnoticed, the next [signIn] has the session.
     */
    public suspend fun abandonRecovery() {
        store.update { clearRecovering() }
    }

    /**
     * Like [signIn] if the account has no primary, and otherwise like [join]. Use it if your users have several phones
     * or tablets, because it replaces none of them. To replace a lost primary, call [signIn].
     *
     * @param onWaiting Called if the account has no primary, and its recovery still has a waiting period.
     * @param onPairing Called if a sibling must approve. Show the code, and then the number.
     */
    public suspend fun signInOrJoin(
        account: String,
        ownerToken: String? = null,
        confirmIncident: String? = null,
        onWaiting: suspend (Recovery) -> Unit = {},
        onPairing: suspend (Pairing) -> Unit = {},
    ): Session = SignIn(client, Login(account, ownerToken), null, confirmIncident).runOrJoin(onWaiting, onPairing)

    /**
     * Makes this device a companion of [account] after a fresh login, and ends no session. A new account gets no
     * primary. After any failure or crash, call it again.
     *
     * @param lifetime The time after which the session ends, from 1 s to 365 days.
     * @param onPairing Called if a sibling must approve. Show the code, and then the number.
     * @throws KindredException.Refused With [Reason.CALLER_NOT_ALLOWED] if the cluster's `accounts.join` is `off`, and
     *   with [Reason.PROOF_INVALID] if the login is older than the account's latest sign-out.
     */
    public suspend fun join(
        account: String,
        ownerToken: String? = null,
        lifetime: Duration? = null,
        onPairing: suspend (Pairing) -> Unit = {},
    ): Session = Join(client, Login(account, ownerToken), lifetime).run(onPairing)

    /**
     * Makes this device a companion of the account that scans its QR code. Any account can, so show the user the
     * [Session.accountName]. A device gets its stored session back, unless that has ended or is lost.
     *
     * The pairing outlasts an outage, a cancellation and a crash. A call with the same arguments continues it, and any
     * other link, join or sign-in cancels it. [timeout] does not apply to the wait for the owner.
     *
     * ```kotlin
     * suspend fun linkByQr(kindred: Kindred, draw: (qr: String?, number: String?) -> Unit): Session =
     *     kindred.link { pairing -> draw(pairing.qr, pairing.number) }
     * ```
     *
     * @param lifetime The longest that the session may last, from 1 s to 365 days.
     * @param onPairing Called with what to show, and when that changes.
     * @throws KindredException.Refused For example with [Reason.TICKET_EXPIRED] or [Reason.TICKET_DENIED]. Call it
     *   again for a new code.
     */
    public suspend fun link(lifetime: Duration? = null, onPairing: suspend (Pairing) -> Unit): Session =
        Link(client, pairingTerms(isCode = false, account = null, lifetime), onPairing).run()

    /**
     * Like [link], with a code that the owner types.
     *
     * @param account The only account that can use the code. Its devices get [AccountEvent.LinkRequested]. With null,
     *   the first account to type the code gets this device.
     */
    public suspend fun linkByCode(
        account: String? = null,
        lifetime: Duration? = null,
        onPairing: suspend (Pairing) -> Unit,
    ): Session = Link(client, pairingTerms(isCode = true, account, lifetime), onPairing).run()

    /**
     * Continues an interrupted pairing, which the owner may have approved while the app was closed. It opens no ticket
     * and needs no login. Returns this device's session, or null if it has neither a session nor an open ticket.
     */
    public suspend fun resumeLink(onPairing: suspend (Pairing) -> Unit): Session? = client.resumeLink(onPairing)

    /** Withdraws this device's code. Returns the session if the approval came first, and else null. */
    public suspend fun cancelLink(): Session? = client.cancelLink()

    /** Returns the bytes that the approver sent with this device's link, or null. They are stored until a sign-out. */
    public suspend fun envelope(): ByteArray? =
        client.identity().record().signedIn.envelope.takeUnless { it.isEmpty }?.toByteArray()

    /**
     * Binds a companion's ticket to this account, and returns the request for the owner to decide. It links nothing
     * yet, and does not check that the companion is the owner's.
     *
     * ```kotlin
     * suspend fun onScanned(kindred: Kindred, text: String, ask: suspend (LinkRequest) -> Boolean) {
     *     val request = kindred.scan(text)
     *     if (ask(request)) request.approve() else request.deny()
     * }
     * ```
     *
     * @param text The text of a QR code, its HTTPS link or a typed code.
     * @throws KindredException.InvalidInput The text is none of these.
     * @throws KindredException.Refused For example with [Reason.TICKET_EXPIRED] or [Reason.CODE_MISMATCH]. A companion
     *   gets [Reason.QUARANTINED_ACTOR] in its first 24 hours.
     */
    public suspend fun scan(text: String): LinkRequest {
        val input = parseScanInput(text)
        return client.identity().scan(input)
    }

    /**
     * Reads the account's devices and its pending recovery from the cluster.
     *
     * ```kotlin
     * suspend fun companionNames(kindred: Kindred): List<String> =
     *     kindred.account().devices.filter { !it.isPrimary }.map { it.description.name }
     * ```
     */
    public suspend fun account(): Account {
        val me = client.identity()
        return me.toAccount(me.list(client.operation(Purpose.READ_ACCOUNT)))
    }

    /**
     * Follows the account while it is collected, and completes after a sign-out. It fails without a session, or if the
     * prompt refuses. After any other failure it emits [AccountEvent.Reconnecting] and tries again.
     *
     * ```kotlin
     * suspend fun showNotices(kindred: Kindred, show: (String) -> Unit) {
     *     kindred.watch().collect { event ->
     *         when (event) {
     *             is AccountEvent.DeviceAdded -> show("Linked ${event.device.description.name}")
     *             is AccountEvent.RecoveryRequested -> show("Another phone asks to take over")
     *             is AccountEvent.SignedOut -> show(event.signOut.message)
     *             else -> Unit
     *         }
     *     }
     * }
     * ```
     */
    public fun watch(): Flow<AccountEvent> = flow { AccountWatch(client.identity(), this).run() }.catch {
        if (it is KindredException.SignedOut) emit(AccountEvent.SignedOut(it.signOut)) else throw it
    }

    /** Ends the session of the companion with this [Device.id]. To end this device's own session, call [signOut]. */
    public suspend fun unlink(id: String): UnlinkResult = client.identity().unlink(id)

    /**
     * Ends the sessions of all other companions, and invalidates all earlier scans.
     *
     * @param confirmIncident After [KindredException.IncidentOpen], the incident that the user has confirmed.
     */
    public suspend fun unlinkOthers(confirmIncident: String? = null): Unit =
        client.identity().unlinkOthers(confirmIncident)

    /**
     * Lets the new phone replace this one at once. [checkCodeOrId] is the check code that the owner typed, or the id of
     * the recovery whose code the owner compared. Returns false if that recovery is no longer pending.
     */
    public suspend fun approveRecovery(checkCodeOrId: String): Boolean =
        client.identity().approveRecovery(checkCodeOrId)

    /** Ends a recovery. Returns false if it had already completed, expired or been replaced. */
    public suspend fun objectToRecovery(id: String): Boolean = client.identity().objectToRecovery(id)

    /**
     * Ends this device's session. Call [signOutWarning] first. After the primary's sign-out, the next [signIn] on any
     * phone has no waiting period, unless its login is undated and your backend has ever revoked the user's access.
     * After [Reason.SESSION_LOST], it only erases the credentials, and cannot end the companions.
     *
     * ```kotlin
     * suspend fun logOut(kindred: Kindred, confirm: suspend (String) -> Boolean) {
     *     try {
     *         kindred.signOut()
     *     } catch (error: KindredException.IncidentOpen) {
     *         val incident = error.incident
     *         if (confirm(incident.message)) kindred.signOut(confirmIncident = incident.id)
     *     }
     * }
     * ```
     *
     * @param endCompanions Whether the companions' sessions end too. Only the primary may pass true.
     * @param confirmIncident After [KindredException.IncidentOpen], the incident that the user has confirmed.
     */
    public suspend fun signOut(endCompanions: Boolean = false, confirmIncident: String? = null): Unit =
        client.signOut(endCompanions, confirmIncident)

    /** Ends all sessions and erases the account for good. Only the primary may call it. */
    public suspend fun deleteAccount(): Unit = client.deleteAccount()

    /**
     * Deletes the key and the record without telling the cluster, where the session stays live until a recovery
     * or an unlink ends it. Use it only if the key, the record or the cluster is lost for good.
     */
    public suspend fun reset(): Unit = client.enrollment.withLock { store.reset() }

    /** Returns the session's token, which is bound to the device key. Prefer [interceptor] or [authorize]. */
    public suspend fun token(): String = client.identity().tokens.get(client.operation(Purpose.API_REQUEST))

    /**
     * Returns the `Authorization` and `DPoP` headers for one request. After the error `use_dpop_nonce`, call it again
     * with the response's `DPoP-Nonce` as [nonce].
     */
    public suspend fun authorize(method: String, url: String, nonce: String? = null): Map<String, String> {
        val target = parseUrl(url, "url")
        val me = client.identity()
        val operation = client.operation(Purpose.API_REQUEST)
        gateway.dpopNonces.keep(target.origin, nonce?.ifEmpty { null })
        return me.authorize(me.tokens.get(operation), method.uppercase(), target, operation)
    }

    /**
     * Returns an interceptor for `OkHttpClient.Builder.addInterceptor`. It authorizes the requests to the origin of
     * [apiUrl] and no others. After a 401, it repeats a request with the server's nonce or a renewed token. A method
     * other than GET and HEAD is repeated only if `WWW-Authenticate` refuses its token or proof. While the API rejects
     * new tokens too, renewals back off and the app gets the 401. Do not add it to the client that this `Kindred` uses.
     *
     * ```kotlin
     * import okhttp3.OkHttpClient
     *
     * fun authorizedClient(kindred: Kindred, http: OkHttpClient): OkHttpClient =
     *     http.newBuilder().addInterceptor(kindred.interceptor("https://api.example.com")).build()
     * ```
     */
    public fun interceptor(apiUrl: String): Interceptor = DpopInterceptor(client, parseUrl(apiUrl, "apiUrl").origin)

    /**
     * Like `http.newWebSocket`, for a server that uses Kindred's package for Node or Python. It returns once the server
     * has accepted this session, and [listener] hears nothing before that. After the close code 4401, call [account] to
     * learn whether the session has ended. A lock closes the socket with 4400. After the unlock, call this again.
     *
     * ```kotlin
     * import okhttp3.OkHttpClient
     * import okhttp3.Request
     * import okhttp3.WebSocketListener
     *
     * suspend fun greet(kindred: Kindred, http: OkHttpClient, listener: WebSocketListener) {
     *     val request = Request.Builder().url("wss://api.example.com/live").build()
     *     kindred.openWebSocket(http, request, listener).send("hello")
     * }
     * ```
     */
    public suspend fun openWebSocket(http: OkHttpClient, request: Request, listener: WebSocketListener): WebSocket =
        client.identity().openWebSocket(http, request, listener, client.operation(Purpose.API_REQUEST))

    /** Asks the service about its condition, without a session. An outage is an answer here, not an exception. */
    public suspend fun status(): ServiceStatus = gateway.serviceStatus(client.operation(Purpose.READ_ACCOUNT))

    /** Returns a warning to show before [signOut] if the service has a problem or is unreachable, and else null. */
    public suspend fun signOutWarning(): SignOutWarning? = status().toSignOutWarning()

    /**
     * Finds the most likely cause of a failure. It needs no session, does not retry, and answers even in an outage.
     * The cluster counts the report, so call it once for a failure that the user sees.
     *
     * @param failure What a call has thrown. Null with a [stage] reports that this step hangs.
     * @param stage The step that failed. A failure of a link, a scan or an approval knows its own. Otherwise the
     *   default is [Diagnosis.Stage.SESSION] on a device with a session.
     * @param isOffline Whether `ConnectivityManager` reports no network. Only then is silence blamed on the network.
     */
    public suspend fun diagnose(
        failure: KindredException? = null,
        stage: Diagnosis.Stage? = null,
        isOffline: Boolean = false,
    ): Diagnosis = diagnoseCredentials(failure?.reason)
        ?: gateway.diagnose(failure, client.report(failure, stage), isOffline, client.operation(Purpose.READ_ACCOUNT))
}

private fun parseUrl(url: String, field: String): HttpUrl =
    HttpUrl.parse(url) ?: throw invalid(field, "an http or https URL, such as https://link.example.com")

private fun checked(timeout: Duration) =
    if (timeout.isPositive()) timeout else throw invalid("timeout", "a positive duration")

private fun checked(device: DeviceDescription): DeviceDescription {
    val fields =
        listOf(
            Triple("name", device.name, Limits.NAME_BYTES),
            Triple("appVersion", device.appVersion, Limits.LABEL_BYTES),
            Triple("platform", device.platform, Limits.LABEL_BYTES),
        )
    for ((name, text, limit) in fields) {
        if (text.utf8().size() > limit) throw invalid("device.$name", "at most $limit bytes of UTF-8")
    }
    return device
}
