// Tells WebSockets and streamed responses when their sessions are no longer accepted.
import { KindredError } from '../errors.js';
import type { SessionState } from './checks/state.js';
import type { Refusal, Session } from './checks/verdict.js';

/** How often the state's readiness is checked, which time alone can end. */
const READINESS_INTERVAL_MS = 1_000;

/** The result of {@link KindredServer.watchSession}. */
export interface SessionWatch {
  /**
   * Aborts with a KindredError. Its reason is SIGNED_OUT if the session has ended, and SHARD_UNAVAILABLE if it is
   * suspended, needs a new token or cannot be checked.
   */
  readonly signal: AbortSignal;
  /** Releases the watch. Call it when the response has ended. */
  readonly stop: () => void;
}

type Listener = (refusal: Refusal) => void;

export class Watches {
  readonly #state: SessionState;
  readonly #bySession = new Map<string, Map<Listener, Session>>();
  readonly #timer: NodeJS.Timeout;

  constructor(state: SessionState) {
    this.#state = state;
    this.#timer = setInterval(() => state.isReady || this.review(), READINESS_INTERVAL_MS);
    this.#timer.unref();
  }

  /** Calls the listener once, and at once if the session is already refused. Returns a function that removes it. */
  add(session: Session, listener: Listener): () => void {
    const { id } = session;
    const listeners = this.#bySession.get(id) ?? new Map<Listener, Session>();
    this.#bySession.set(id, listeners.set(listener, session));
    this.review([id]);
    return () => {
      listeners.delete(listener);
      if (this.#bySession.get(id)?.size === 0) this.#bySession.delete(id);
    };
  }

  watch(session: Session): SessionWatch {
    const controller = new AbortController();
    const stop = this.add(session, ({ verdict, reason, advice }) => {
      const hasEnded = verdict === 'SIGNED_OUT';
      const details = { metadata: { verdict, reason }, retryable: !hasEnded };
      controller.abort(new KindredError(hasEnded ? 'SIGNED_OUT' : 'SHARD_UNAVAILABLE', advice, details));
    });
    return { signal: controller.signal, stop };
  }

  /** Calls the listeners of those of these sessions that are no longer accepted. */
  review(ids: Iterable<string> = this.#bySession.keys()): void {
    for (const id of ids) {
      const listeners = this.#bySession.get(id);
      for (const [listener, session] of listeners ?? []) {
        const refusal = this.#state.refusalOf(id) ?? this.#state.floors.refusalOf(session);
        if (refusal && listeners?.delete(listener)) listener(refusal);
      }
      if (this.#bySession.get(id)?.size === 0) this.#bySession.delete(id);
    }
  }

  /** Call it after the state has been invalidated. */
  close(): void {
    clearInterval(this.#timer);
    this.review();
  }
}
