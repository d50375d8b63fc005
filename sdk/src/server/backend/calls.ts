// Queues and retries the calls of the backend API, so that a burst or a short outage drops no change.
import { Scope, sleep } from '../../concurrency/abort.js';
import { hasReason, invalid, KindredError } from '../../errors.js';
import { CALL_TIMEOUT_MS } from '../../limits.js';
import type { CallOptions } from '../../types.js';
import type { JsonObject } from '../json.js';
import { Place, Queue } from './queue.js';
import { backoffMs } from './reconnects.js';
import type { Transport } from './transport.js';

export class Calls {
  readonly #transport: Transport;
  readonly #lifetime: AbortSignal;
  /** One for each kind of call, so that a mass revocation does not hold up the sign-out of a stolen device. */
  readonly #queues = new Map<string, Queue>();

  constructor(transport: Transport, lifetime: AbortSignal) {
    this.#transport = transport;
    this.#lifetime = lifetime;
  }

  /** Asks each node at most once, because its caller is waiting and loses nothing by a failure. */
  async read(name: string, body: object, options: CallOptions = {}): Promise<JsonObject> {
    return this.#run(name, options, (signal, place) =>
      place.inTurn(signal, () => this.#transport.call(name, body, true, signal)),
    );
  }

  async change(name: string, body: object, options: CallOptions = {}): Promise<JsonObject> {
    const failures = new Failures();
    const retry = async (signal: AbortSignal, place: Place) => {
      for (;;) {
        try {
          return await place.inTurn(signal, () => {
            failures.isAwaitingReply = true;
            return this.#transport.call(name, body, false, signal);
          });
        } catch (error) {
          signal.throwIfAborted();
          if (!(error instanceof KindredError && error.retryable)) throw error;
          const delayMs = failures.add(error);
          if (delayMs > timeoutOf(options)) throw failures.toError(name, error);
          await sleep(delayMs, signal);
        }
      }
    };
    return this.#run(name, options, retry).catch((error: unknown) => {
      const isDeadline = hasReason(error, 'TIMED_OUT') && !options.signal?.aborted;
      throw isDeadline ? failures.toError(name, error as KindredError) : error;
    });
  }

  #run<T>(name: string, options: CallOptions, work: (signal: AbortSignal, place: Place) => Promise<T>): Promise<T> {
    const queue = this.#queues.get(name) ?? new Queue();
    this.#queues.set(name, queue);
    const place = new Place(queue);
    // A deadline that the caller has chosen also covers the queue.
    const exemptMs = () => (options.timeoutMs === undefined ? place.queuedMs : 0);
    const scope = new Scope([this.#lifetime, options.signal], timeoutOf(options), exemptMs);
    return scope.run((signal) => work(signal, place));
  }
}

export function timeoutOf({ timeoutMs = CALL_TIMEOUT_MS }: CallOptions): number {
  if (timeoutMs > 0) return timeoutMs;
  throw invalid('timeoutMs', 'a positive number');
}

/** The failed attempts of one change. */
class Failures {
  isAwaitingReply = false;
  #count = 0;
  #last?: KindredError;
  #mayHaveEffect = false;

  /** Returns the delay before the next attempt. */
  add(error: KindredError): number {
    this.isAwaitingReply = false;
    this.#last = error;
    this.#mayHaveEffect ||= error.reason === 'OUTCOME_UNKNOWN';
    return (error.retryAfterMs ?? 0) + backoffMs(this.#count++);
  }

  toError(name: string, otherwise: KindredError): KindredError {
    const cause = this.#last ?? otherwise;
    // TIMED_OUT already says that the change may have taken effect.
    const isInDoubt = this.#mayHaveEffect || (this.isAwaitingReply && cause.reason !== 'TIMED_OUT');
    const advice = `${name} is not confirmed, so repeat the call later; its last failure: ${cause.advice}`;
    const details = { retryable: true, retryAfterMs: cause.retryAfterMs, cause };
    return new KindredError(isInDoubt ? 'OUTCOME_UNKNOWN' : cause.reason, advice, details);
  }
}
