import type { IncomingMessage } from 'node:http';
import { Scope } from '../concurrency/abort.js';
import { invalid, KindredError } from '../errors.js';
import { CALL_TIMEOUT_MS } from '../limits.js';
import type { CallOptions } from '../types.js';
import type { AccountChange, AccountSessions, CancelRecoveryRequest, EndedSessions } from './backend/accounts.js';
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

/** Create one for each process, because it holds the replay cache. Throws only for a missing or bad option. */
export function createKindredServer(options: ServerOptions = {}): KindredServer {
  return new KindredServer(options);
}

/** Checks tokens locally and calls the backend API. It follows the revocations from the first use that needs them. */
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

  /** A middleware that sets `request.kindred`, or answers as the sidecar does. */
  express(): Middleware {
    return nodeMiddleware(this.#check(), this.#admitted);
  }

  /** Wraps a handler of the Fetch API. The handler runs only for a valid session. */
  fetch<Rest extends unknown[] = []>(
    handler: FetchHandler<Rest>,
  ): (request: Request, ...rest: Rest) => Promise<Response> {
    return fetchMiddleware(this.#check(), handler);
  }

  /**
   * Checks a socket that `openWebSocket` opened, and closes it when its session ends or is suspended. Returns undefined
   * after closing it. Add message listeners only once this has returned a session.
   */
  webSocket(socket: ServerSocket, request: IncomingMessage): Promise<Session | undefined> {
    void this.#start();
    return this.#sockets.admit(socket, urlOf(request), () => this.#caughtUp());
  }

  /** For a streamed response, which should end with its session. */
  watchSession(session: Session): SessionWatch {
    if (typeof session?.id !== 'string') throw invalid('session', 'that of a checked request, such as request.kindred');
    return this.#watches.watch(session);
  }

  /** An Express route that verifies a delivery, awaits the handler and answers. It must precede body parsers. */
  webhook(handler: WebhookHandler): Middleware {
    return webhookMiddleware(handler, this.#webhookSecret);
  }

  /** Returns the event in a delivery's raw body, or throws a WebhookError. */
  verifyWebhook(body: WebhookBody, headers: WebhookHeaders): KindredEvent {
    return verifyWebhook(body, headers, this.#webhookSecret);
  }

  async listSessions(account: string, options?: CallOptions): Promise<AccountSessions> {
    return toAccountSessions(await this.#call('list-sessions', { account }, options));
  }

  /** Ends one session. The result is empty if it had already ended. */
  async signOut(request: SignOutRequest, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#call('sign-out', request, options));
  }

  /** Ends all sessions, or all but the primary. During an incident, it rejects with INCIDENT_FROZEN. */
  async signOutAll({ keepPrimary, ...request }: SignOutAllRequest, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#call('sign-out-all', { keep_primary: keepPrimary, ...request }, options));
  }

  /**
   * Call this after a password change. It voids earlier logins, cancels a pending recovery and ends all companions. It
   * keeps the primary, needs no account and works during an incident.
   */
  async revokeAccess(request: AccountChange, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#call('revoke-access', request, options));
  }

  /** Objects on the owner's behalf. Returns false if the recovery had completed, expired or been replaced. */
  async cancelRecovery(request: CancelRecoveryRequest, options?: CallOptions): Promise<boolean> {
    return (await this.#call('cancel-recovery', request, options)).cancelled === true;
  }

  /** Stops links and renewals. Without `enforceLocks`, tokens work until they expire and WebSockets stay open. */
  async lock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#call('lock', request, options);
  }

  async unlock(request: AccountChange, options?: CallOptions): Promise<void> {
    await this.#call('unlock', request, options);
  }

  /** Ends all sessions and erases the account. During an incident, it rejects with INCIDENT_FROZEN. */
  async deleteAccount(request: AccountChange, options?: CallOptions): Promise<EndedSessions> {
    return toEndedSessions(await this.#call('delete-account', request, options));
  }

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

  #call(name: string, body: object, options: CallOptions = {}): Promise<JsonObject> {
    const scope = new Scope([this.#lifetime.signal, options.signal], timeoutOf(options));
    return scope.run((signal) => this.#transport.call(name, body, name === 'list-sessions', signal));
  }
}

function timeoutOf({ timeoutMs = CALL_TIMEOUT_MS }: CallOptions): number {
  if (timeoutMs > 0) return timeoutMs;
  throw invalid('timeoutMs', 'a positive number');
}
