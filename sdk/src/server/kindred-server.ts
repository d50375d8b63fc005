import type { IncomingMessage } from 'node:http';
import { Scope } from '../concurrency/abort.js';
import { invalid, KindredError } from '../errors.js';
import type { CallOptions } from '../types.js';
import type { AccountChange, AccountSessions, CancelRecoveryRequest, EndedSessions } from './backend/accounts.js';
import type { EndSessionsRequest, SetNameRequest } from './backend/accounts.js';
import { type SignOutAllRequest, type SignOutRequest, toAccountSessions, toEndedSessions } from './backend/accounts.js';
import { Calls, timeoutOf } from './backend/calls.js';
import type { KindredEvent } from './backend/event-types.js';
import { type EventStream, eventStream, type EventStreamOptions } from './backend/events.js';
import { Follower } from './backend/follower.js';
import { Transport } from './backend/transport.js';
import { Checker, type HttpAnswer, type HttpRequest } from './checks/checker.js';
import { SYSTEM_CLOCK } from './checks/clock.js';
import { SessionState } from './checks/state.js';
import type { Session } from './checks/verdict.js';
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
 * Get one from {@link createKindredServer}.
 *
 * A change, such as {@link revokeAccess}, is retried for 30 s, or until its `timeoutMs` or `signal` ends it. If it is
 * still not confirmed, it rejects with a `retryable` error. You can start any number of calls at once: 32 of each kind
 * run at a time, and the 30 s do not count the wait behind calls that are being answered.
 */
export class KindredServer {
  readonly #lifetime = new Scope([]);
  readonly #state: SessionState;
  readonly #watches: Watches;
  readonly #admitted = new WeakSet<IncomingMessage>();
  readonly #transport: Transport;
  readonly #calls: Calls;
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
    this.#calls = new Calls(this.#transport, this.#lifetime.signal);
    const useShared = options.isFirstUse && sharedReplayCache(options.isFirstUse, this.#onError);
    this.#checker = new Checker(this.#state, { ...settings, useShared });
    this.#watches = new Watches(this.#state);
    this.#sockets = new Sockets(this.#checker, this.#watches, this.#onError);
    this.#follower = new Follower(this.#transport, this.#state, {
      onRemovals: (line) => this.#watches.onLine(line),
      onError: this.#onError,
    });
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
   * A streamed response is cut off when its session is no longer accepted. A response has one second from its headers
   * to finish, so a route can end its own session and then answer. A GET request has 5 s to send its headers.
   *
   * It does not check what the account may do, and the proof covers neither the query nor the body. Put CORS middleware
   * first, because a preflight has no token.
   *
   * @example
   * {@includeCode ../../examples/server.ts#express}
   */
  express(): Middleware {
    return nodeMiddleware(this.#check(), this.#watches, this.#admitted);
  }

  /**
   * Wraps a handler of the Fetch API. It checks the request and ends the response as {@link express} does.
   *
   * @example
   * {@includeCode ../../examples/server.ts#fetch}
   */
  fetch<Rest extends unknown[] = []>(
    handler: FetchHandler<Rest>,
  ): (request: Request, ...rest: Rest) => Promise<Response> {
    return fetchMiddleware(this.#check(), this.#watches, handler);
  }

  /**
   * Checks a socket that `openWebSocket` opened, and closes it when its session is no longer accepted. Returns
   * undefined after closing it. No message passes between the app and the device before the check has succeeded.
   *
   * The device has 10 s to send its proof. The `Origin` header and later messages are not checked. The close codes are:
   *
   * - 4401: the session has ended.
   * - 4403: the session is suspended.
   * - 4400: the token or proof was refused, also after a lock, a key rotation or the end of a lifetime.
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
   * Watches a session, so that other work can end with it. Responses and WebSockets do not need this.
   *
   * @example
   * {@includeCode ../../examples/server.ts#watch}
   */
  watchSession(session: Session): SessionWatch {
    if (typeof session?.id !== 'string') throw invalid('session', 'that of a checked request, such as request.kindred');
    return this.#watches.watch(session);
  }

  /**
   * Whether the revocations show a lock of the account within the last 49 hours. It makes no call.
   *
   * Use it if you keep a session without its token, as a login provider does. The revocations show no unlock, so ask
   * {@link listSessions} whether the lock still holds. The events `account.locked` and `account.unlocked` cover longer
   * locks.
   */
  wasLockedRecently(account: string): boolean {
    return this.#state.wasLocked(account);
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
    return toAccountSessions(await this.#calls.read('list-sessions', { account }, options));
  }

  /** Sets the name under which devices show the account. */
  async setName(request: SetNameRequest, options?: CallOptions): Promise<void> {
    await this.#calls.change('set-name', request, options);
  }

  /**
   * Ends one session. The result is empty if it had already ended. The device cannot return with the login it holds.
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
   * It also voids earlier logins and cancels a pending recovery. The owner's next phone then waits for a recovery,
   * unless you set {@link SignOutAllRequest.skipRecoveryWait}.
   */
  async signOutAll({ keepPrimary, ...request }: SignOutAllRequest, options?: CallOptions): Promise<EndedSessions> {
    const body = { keep_primary: keepPrimary, ...request };
    return this.#endSessions('sign-out-all', body, options);
  }

  /**
   * Call this after a password change. It voids earlier logins, cancels a pending recovery and ends all companions. It
   * keeps the primary, needs no account and works during an incident.
   *
   * It does not end sessions or refresh tokens at your identity provider, so end those too.
   *
   * @example
   * {@includeCode ../../examples/server.ts#revoke}
   */
  async revokeAccess(request: EndSessionsRequest, options?: CallOptions): Promise<EndedSessions> {
    return this.#endSessions('revoke-access', request, options);
  }

  /** Objects on the owner's behalf. Returns false if the recovery had completed, expired or been replaced. */
  async cancelRecovery(request: CancelRecoveryRequest, options?: CallOptions): Promise<boolean> {
    return (await this.#calls.change('cancel-recovery', request, options)).cancelled === true;
  }

  /** Stops the account's requests, streams, WebSockets, logins and links until {@link unlock}. No session ends. */
  async lock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#calls.change('lock', request, options);
  }

  /** Lifts a lock. The devices continue with their sessions, and need no new link. */
  async unlock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#calls.change('unlock', request, options);
  }

  /** Ends all sessions and erases the account. During an incident, it rejects with INCIDENT_FROZEN. */
  async deleteAccount(request: AccountChange, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#calls.change('delete-account', request, options));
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

  /**
   * Stops following, and ends the checked WebSockets and streams. Calls reject with CLOSED, and checks are
   * UNDETERMINED.
   */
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

  async #endSessions(
    name: string,
    request: EndSessionsRequest & { skipRecoveryWait?: boolean },
    options?: CallOptions,
  ) {
    const { showReason, skipRecoveryWait, ...others } = request;
    // During an upgrade, older nodes refuse a field that they do not know, even if it is false.
    const flags = { show_reason: showReason || undefined, skip_recovery_wait: skipRecoveryWait || undefined };
    return toEndedSessions(await this.#calls.change(name, { ...flags, ...others }, options));
  }
}
