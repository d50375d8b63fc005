import type { IncomingMessage } from 'node:http';
import { Scope } from '../concurrency/abort.js';
import { invalid, KindredError } from '../errors.js';
import { CALL_TIMEOUT_MS } from '../limits.js';
import type { CallOptions } from '../types.js';
import type { AccountChange, AccountSessions, CancelRecoveryRequest, EndedSessions } from './backend/accounts.js';
import type { EndSessionsRequest, SetNameRequest } from './backend/accounts.js';
import { type SignOutAllRequest, type SignOutRequest, toAccountSessions, toEndedSessions } from './backend/accounts.js';
import type { KindredEvent } from './backend/event-types.js';
import { type EventStream, eventStream, type EventStreamOptions } from './backend/events.js';
import { Follower } from './backend/follower.js';
import { Transport } from './backend/transport.js';
import { Checker, type HttpAnswer, type HttpRequest } from './checks/checker.js';
import { SYSTEM_CLOCK } from './checks/clock.js';
import { SessionState } from './checks/state.js';
import type { Session } from './checks/verdict.js';
import type { JsonObject } from './json.js';
import { STARTUP_WAIT_MS } from './limits.js';
import { type FetchHandler, fetchMiddleware, type Middleware, nodeMiddleware, urlOf } from './middleware.js';
import { readOptions, type ServerOptions } from './options.js';
import { sharedReplayCache } from './shared-replay.js';
import { type ServerSocket, Sockets } from './sockets.js';
import { type SessionWatch, Watches } from './watches.js';
import {
  verifyWebhook,
  type WebhookBody,
  type WebhookHandler,
  type WebhookHeaders,
  webhookMiddleware,
} from './webhooks.js';

/**
 * Creates the backend's client. Create one for each process, because it holds the replay cache.
 *
 * It throws only for a missing or bad option. It does not check that the cluster is up or accepts the key;
 * {@link KindredServer.ready} does.
 *
 * @example
 * {@includeCode ../../examples/server.ts#create}
 */
export function createKindredServer(options: ServerOptions = {}): KindredServer {
  return new KindredServer(options);
}

/**
 * Checks tokens locally and calls the backend API. It follows the revocations from the first use that needs them.
 *
 * Get one from {@link createKindredServer}. A change, such as {@link revokeAccess}, is not retried once it was sent.
 * Repeat it yourself if the error is `retryable`.
 */
export class KindredServer {
  readonly #lifetime = new Scope([]);
  readonly #state: SessionState;
  readonly #watches: Watches;
  readonly #admitted = new WeakSet<IncomingMessage>();
  readonly #transport: Transport;
  readonly #checker: Checker;
  readonly #sockets: Sockets;
  readonly #follower: Follower;
  readonly #webhookSecret?: string;
  readonly #onError: (error: KindredError) => void;
  #following?: Promise<void>;
  #started?: Promise<void>;

  constructor(options: ServerOptions) {
    const settings = readOptions(options);
    this.#state = new SessionState(SYSTEM_CLOCK, options.enforceLocks);
    this.#webhookSecret = options.webhookSecret;
    this.#onError = options.onError ?? ((error) => console.error(`kindred: ${error.message}`));
    this.#transport = new Transport(settings);
    const useShared = options.isFirstUse && sharedReplayCache(options.isFirstUse, this.#onError);
    this.#checker = new Checker(this.#state, { ...settings, useShared });
    this.#watches = new Watches(this.#state);
    this.#sockets = new Sockets(this.#checker, this.#watches, this.#onError);
    const onSessions = (ids?: string[]) => this.#watches.review(ids);
    this.#follower = new Follower(this.#transport, this.#state, { onSessions, onError: this.#onError });
  }

  /** How old the revocations are by which sessions are accepted; undefined before the first have arrived. */
  get revocationsAgeMs(): number | undefined {
    return this.#state.ageMs;
  }

  /**
   * Returns a middleware for Express, Connect or `node:http`. It checks the token, its DPoP proof and the revocations,
   * and sets `request.kindred` to the {@link Session}. Otherwise it answers 401, 403 for a suspended session, or 503 if
   * it cannot tell.
   *
   * It does not check what the account may do, and the proof covers neither the query nor the body. It ignores locks
   * without {@link ServerOptions.enforceLocks}. A request is checked only on arrival, so use {@link watchSession} for a
   * stream. Put CORS middleware first, because a preflight has no token.
   *
   * @example
   * {@includeCode ../../examples/server.ts#express}
   */
  express(): Middleware {
    return nodeMiddleware(this.#check(), this.#admitted);
  }

  /**
   * Wraps a handler of the Fetch API. The handler runs only after the checks of {@link express} have passed.
   *
   * @example
   * {@includeCode ../../examples/server.ts#fetch}
   */
  fetch<Rest extends unknown[] = []>(
    handler: FetchHandler<Rest>,
  ): (request: Request, ...rest: Rest) => Promise<Response> {
    return fetchMiddleware(this.#check(), handler);
  }

  /**
   * Checks a socket that `openWebSocket` opened, and closes it when its session ends or is suspended. Returns undefined
   * after closing it. Add message listeners only once this has returned a session.
   *
   * The device has 10 s to send its proof. The `Origin` header and later messages are not checked. The close codes are:
   *
   * - 4401: the session has ended.
   * - 4403: the session is suspended.
   * - 4400: the token or proof was refused, or an enforced lock has invalidated the token.
   * - 1013: the session cannot be checked now.
   *
   * @example
   * {@includeCode ../../examples/server.ts#socket}
   */
  webSocket(socket: ServerSocket, request: IncomingMessage): Promise<Session | undefined> {
    void this.#start();
    return this.#sockets.admit(socket, urlOf(request), () => this.#caughtUp());
  }

  /**
   * Watches the session of a streamed response, so that the response can end with it.
   *
   * @example
   * {@includeCode ../../examples/server.ts#watch}
   */
  watchSession(session: Session): SessionWatch {
    if (typeof session?.id !== 'string') throw invalid('session', 'that of a checked request, such as request.kindred');
    return this.#watches.watch(session);
  }

  /**
   * An Express route that verifies a delivery, awaits the handler and answers. It must precede body parsers.
   *
   * It answers 204 after the handler, 400 for a bad signature or timestamp, and 413 for a body over 1 MiB. A handler's
   * error goes to `next`. It does not detect repeats, so deduplicate by the event's `id`.
   *
   * @example
   * {@includeCode ../../examples/server.ts#webhook}
   */
  webhook(handler: WebhookHandler): Middleware {
    return webhookMiddleware(handler, this.#webhookSecret);
  }

  /** Like the function {@link @kindred/sdk/server!verifyWebhook | verifyWebhook}, with this server's secret. */
  verifyWebhook(body: WebhookBody, headers: WebhookHeaders): KindredEvent {
    return verifyWebhook(body, headers, this.#webhookSecret);
  }

  /** Reads an account's live sessions, lock and pending recovery. Rejects with ACCOUNT_NOT_FOUND for an unknown id. */
  async listSessions(account: string, options?: CallOptions): Promise<AccountSessions> {
    return toAccountSessions(await this.#call('list-sessions', { account }, options));
  }

  /** Sets the name under which devices show the account. It needs cluster version 4. */
  async setName(request: SetNameRequest, options?: CallOptions): Promise<void> {
    await this.#call('set-name', request, options);
  }

  /**
   * Ends one session. The result is empty if it had already ended.
   *
   * For a stolen device, set {@link SignOutRequest.compromised}.
   *
   * @example
   * {@includeCode ../../examples/server.ts#stolen}
   */
  async signOut(request: SignOutRequest, options?: CallOptions): Promise<EndedSessions> {
    return this.#endSessions('sign-out', request, options);
  }

  /**
   * Ends all sessions, or all but the primary. During an incident, it rejects with INCIDENT_FROZEN.
   *
   * It also voids earlier logins and cancels a pending recovery. Without `keepPrimary`, the next login becomes the
   * primary with no waiting period, so verify the owner first. After a password change, use {@link revokeAccess}.
   */
  async signOutAll({ keepPrimary, ...request }: SignOutAllRequest, options?: CallOptions): Promise<EndedSessions> {
    const body = { keep_primary: keepPrimary, ...request };
    return this.#endSessions('sign-out-all', body, options);
  }

  /**
   * Call this after a password change. It voids earlier logins, cancels a pending recovery and ends all companions. It
   * keeps the primary, needs no account and works during an incident.
   *
   * It does not end sessions or refresh tokens at your identity provider. End those first, because a refreshed ID token
   * without `auth_time` passes as a new login.
   *
   * @example
   * {@includeCode ../../examples/server.ts#revoke}
   */
  async revokeAccess(request: EndSessionsRequest, options?: CallOptions): Promise<EndedSessions> {
    return this.#endSessions('revoke-access', request, options);
  }

  /** Objects on the owner's behalf. Returns false if the recovery had completed, expired or been replaced. */
  async cancelRecovery(request: CancelRecoveryRequest, options?: CallOptions): Promise<boolean> {
    return (await this.#call('cancel-recovery', request, options)).cancelled === true;
  }

  /** Stops links and renewals. Without `enforceLocks`, tokens work until they expire and WebSockets stay open. */
  async lock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#call('lock', request, options);
  }

  /** Lifts a lock. The devices continue with their sessions, and need no new link. */
  async unlock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#call('unlock', request, options);
  }

  /** Ends all sessions and erases the account. During an incident, it rejects with INCIDENT_FROZEN. */
  async deleteAccount(request: AccountChange, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#call('delete-account', request, options));
  }

  /**
   * Streams the events of all accounts, as an alternative to webhooks. It connects when the loop starts.
   *
   * @example
   * {@includeCode ../../examples/server.ts#events}
   */
  events(options: EventStreamOptions = {}): EventStream {
    return eventStream(this.#transport, options, this.#lifetime.signal, this.#onError);
  }

  /**
   * Waits until tokens can be checked. Rejects at once for a wrong key or URL, and with TIMED_OUT after 30 s while the
   * cluster is down. The server keeps trying in both cases, and an app need not wait for this.
   */
  async ready(options: CallOptions = {}): Promise<void> {
    void this.#start();
    await this.#follower.ready([this.#lifetime.signal, options.signal], timeoutOf(options));
  }

  /** Stops following and closes the checked WebSockets. Calls reject with CLOSED, and checks are UNDETERMINED. */
  async close(): Promise<void> {
    this.#lifetime.end(new KindredError('CLOSED', 'the server was closed; create another'));
    await this.#following;
    this.#state.invalidate();
    this.#watches.close();
    this.#transport.close();
  }

  /** Starts following. Resolves when checks should stop waiting for the first revocations. */
  #start(): Promise<void> {
    const { signal } = this.#lifetime;
    this.#following ??= this.#follower.run(signal);
    return (this.#started ??= this.#follower.ready([signal], STARTUP_WAIT_MS).catch(() => {}));
  }

  async #caughtUp(): Promise<void> {
    await this.#start();
    await this.#follower.caughtUp();
  }

  #check(): (request: HttpRequest) => Promise<HttpAnswer> {
    void this.#start();
    return (request) => this.#caughtUp().then(() => this.#checker.checkHttp(request));
  }

  async #endSessions(name: string, { showReason, ...request }: EndSessionsRequest, options?: CallOptions) {
    // Older nodes refuse a field that they do not know, even if it is false.
    return toEndedSessions(await this.#call(name, { show_reason: showReason || undefined, ...request }, options));
  }

  #call(name: string, body: object, options: CallOptions = {}): Promise<JsonObject> {
    const scope = new Scope([this.#lifetime.signal, options.signal], timeoutOf(options));
    return scope.run((signal) => this.#transport.call(name, body, name === 'list-sessions', signal));
  }
}

function timeoutOf({ timeoutMs = CALL_TIMEOUT_MS }: CallOptions): number {
  if (timeoutMs > 0) return timeoutMs;
  throw invalid('timeoutMs', 'a positive number');
}
