import type { DescMessage, DescMethod, DescMethodStreaming, DescMethodUnary } from '@bufbuild/protobuf';
import type { MessageInitShape, MessageShape } from '@bufbuild/protobuf';
import { Scope, sleep } from '../concurrency/abort.js';
import { Observable } from '../concurrency/observable.js';
import { explainTimeout, hasReason, KindredError, type Retrying, toFailure } from '../errors.js';
import { ATTEMPT_TIMEOUT_MS, REPAIRS_MAX, RESTART_GRACE_MS, STREAM_IDLE_MS } from '../limits.js';
import type { Fetch } from '../types.js';
import { Backoff } from './backoff.js';
import { Transport } from './grpc-web.js';
import { Polling, type StreamTimes } from './polling.js';
import { type TombstoneType, unreachable } from './status.js';

/** The caller need not know whether an unanswered attempt of these took effect. */
const SAFE_METHODS = ['GetCluster', 'ListSessions', 'OpenTicket', 'RenewToken'];

/** One logical call, which may take several attempts. */
export interface Call<M extends DescMethod> {
  method: M;
  /** Builds the next attempt. */
  prepare(signal: AbortSignal): Promise<{ message: MessageInitShape<M['input']>; headers?: HeadersInit }>;
  onHeaders?(headers: Headers): void;
  /** Reacts to a refusal. Returns true if the next attempt will differ and should follow at once. */
  repair?(error: KindredError, signal: AbortSignal): Promise<boolean>;
}

export interface CallObserver {
  /** A stream has started. */
  onOpen?(): void;
  /** An attempt failed and will be repeated at `retryAt`. */
  onRetry?(error: KindredError, retryAt: number): void;
}

/** Sends calls over gRPC-Web and retries them until their signal aborts. */
export class Gateway {
  readonly url: string;
  /** What this client's unary calls in progress are retrying, latest last. */
  readonly retrying = new Observable<Retrying[]>([]);
  /** From the latest response. Each has one, so a device's first DPoP proof need not be refused to get it. */
  dpopNonce?: string;
  readonly #retryingCalls = new Map<object, Retrying>();
  readonly #transport: Transport;
  readonly #polling = new Polling();

  constructor(url: URL, send: Fetch, tombstone?: TombstoneType) {
    this.url = url.origin + url.pathname.replace(/\/$/, '');
    const sendAndKeepNonce: Fetch = async (input, init) => {
      const response = await send(input, init);
      this.dpopNonce = response.headers.get('dpop-nonce') ?? this.dpopNonce;
      return response;
    };
    this.#transport = new Transport(this.url, sendAndKeepNonce, tombstone);
  }

  /** If false, a watch gets its events only at the end of each short stream. */
  get canStream(): boolean {
    return this.#transport.canStream;
  }

  async unary<I extends DescMessage, O extends DescMessage>(
    call: Call<DescMethodUnary<I, O>>,
    signal: AbortSignal,
    observer?: CallObserver,
  ): Promise<MessageShape<O>> {
    const onRetry = (error: KindredError, retryAt: number) => {
      this.#setRetrying(call, { ...toFailure(error), retryAt });
      observer?.onRetry?.(error, retryAt);
    };
    const retries = new Retries(this.url, call, signal, { onRetry });
    try {
      for (;;) {
        const attempt = new Scope([signal], ATTEMPT_TIMEOUT_MS);
        try {
          const { message, headers } = await this.#prepare(call, attempt.signal);
          const reply = await this.#transport.unary(call.method, message, headers, attempt.signal);
          call.onHeaders?.(reply.headers);
          return reply.message;
        } catch (error) {
          await retries.afterFailure(error, attempt.signal);
        } finally {
          attempt.end();
        }
      }
    } finally {
      this.#setRetrying(call, undefined);
    }
  }

  /** Makes a single attempt, for calls that report on an outage and must not add to it. */
  async once<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    message: MessageInitShape<I>,
    signal: AbortSignal,
  ): Promise<MessageShape<O>> {
    const attempt = new Scope([signal], ATTEMPT_TIMEOUT_MS);
    try {
      return (await this.#transport.unary(method, message, undefined, attempt.signal)).message;
    } catch (error) {
      if (signal.aborted && !hasReason(signal.reason, 'TIMED_OUT')) throw signal.reason;
      throw decode(error, attempt.signal, this.url);
    } finally {
      attempt.end();
    }
  }

  /** An attempt may run out of time behind another call, such as a token's renewal, that is being refused. */
  async #prepare<M extends DescMethod>(call: Call<M>, signal: AbortSignal) {
    try {
      return await call.prepare(signal);
    } catch (error) {
      throw explainTimeout(error, this.retrying.value.at(-1));
    }
  }

  #setRetrying(call: object, retrying: Retrying | undefined): void {
    if (!this.#retryingCalls.delete(call) && !retrying) return;
    if (retrying) this.#retryingCalls.set(call, retrying);
    this.retrying.set([...this.#retryingCalls.values()]);
  }

  /** Yields a stream's messages, and reopens it when it ends, breaks or falls silent. Throws only a final refusal. */
  async *watch<I extends DescMessage, O extends DescMessage>(
    call: Call<DescMethodStreaming<I, O>>,
    signal: AbortSignal,
    observer: CallObserver = {},
  ): AsyncGenerator<MessageShape<O>, never> {
    const retries = new Retries(this.url, call, signal, observer);
    let isResumed = false;
    for (;;) {
      const attempt = new Scope([signal], ATTEMPT_TIMEOUT_MS);
      const times: StreamTimes = {};
      let streamMs: number | undefined;
      let firstEventMs: number | undefined;
      let isSent = false;
      // A stream that breaks right after it opens must not be reopened at full speed.
      const resetIfStable = () =>
        performance.now() - (times.openedMs ?? Infinity) > ATTEMPT_TIMEOUT_MS && retries.reset();
      try {
        const prepared = await this.#prepare(call, attempt.signal);
        const headers = new Headers(prepared.headers);
        // The calls of `prepare` may be the first to show that `fetch` cannot stream.
        streamMs = this.#polling.streamMs(call.method, this.canStream, isResumed);
        firstEventMs = streamMs ? undefined : this.#polling.firstEventMs(call.method);
        if (streamMs) headers.set('kindred-stream-ms', String(streamMs));
        attempt.setDeadline(firstEventMs ?? ATTEMPT_TIMEOUT_MS);
        isSent = true;
        const sentMs = performance.now();
        const stream = await this.#transport.stream(call.method, prepared.message, headers, attempt.signal);
        times.openedMs = performance.now();
        call.onHeaders?.(stream.headers);
        observer.onOpen?.();
        attempt.setDeadline(firstEventMs ?? STREAM_IDLE_MS);
        for await (const reply of stream.messages) {
          times.firstEventMs ??= performance.now();
          attempt.setDeadline(STREAM_IDLE_MS);
          yield reply;
        }
        resetIfStable();
        isResumed = true;
        if (streamMs && performance.now() - sentMs > streamMs / 2) {
          this.#polling.ended(times, streamMs);
          retries.reset();
        } else {
          await retries.backoff.wait(signal);
        }
      } catch (error) {
        resetIfStable();
        isResumed = false;
        const isTimedOut = isSent && attempt.signal.aborted && !signal.aborted;
        if (isTimedOut && !streamMs) this.#polling.timedOut(times);
        // Silence is not a failure yet: only an account's watch has heartbeats. The next attempt tells.
        const isIdle = isTimedOut && (times.openedMs !== undefined || firstEventMs !== undefined);
        if (!isIdle) await retries.afterFailure(error, attempt.signal);
      } finally {
        attempt.end();
      }
    }
  }
}

function decode(thrown: unknown, attempt: AbortSignal, url: string): unknown {
  return attempt.aborted && thrown === attempt.reason ? unreachable(url, 'timed out') : thrown;
}

/** The retry state of one call. */
class Retries {
  readonly backoff = new Backoff();
  #repairs = 0;
  #last?: KindredError;
  #mayHaveApplied = false;
  #graceEndsMs = 0;

  constructor(
    private readonly url: string,
    private readonly call: Pick<Call<DescMethod>, 'method' | 'repair'>,
    private readonly signal: AbortSignal,
    private readonly observer: CallObserver,
  ) {}

  reset(): void {
    this.backoff.reset();
    this.#repairs = 0;
  }

  /** Returns when the next attempt is due, or throws the call's error. */
  async afterFailure(thrown: unknown, attempt: AbortSignal): Promise<void> {
    const error = decode(thrown, attempt, this.url);
    this.#mayHaveApplied ||= hasReason(error, 'UNREACHABLE', 'OUTCOME_UNKNOWN');
    if (this.signal.aborted) throw this.#abortReason(error);
    if (!(error instanceof KindredError)) throw error;
    if ((await this.call.repair?.(error, this.signal)) && ++this.#repairs <= REPAIRS_MAX) return;
    if (!error.retryable) throw error;
    // Once repairs have proved useless, each delay is followed by only one.
    this.#repairs = this.#repairs > REPAIRS_MAX ? REPAIRS_MAX - 1 : 0;
    this.#last = error;
    const { reconnect } = error.metadata;
    if (reconnect === 'now' && performance.now() >= this.#graceEndsMs) {
      this.#graceEndsMs = performance.now() + RESTART_GRACE_MS;
      return this.reset();
    }
    // The gateway is back, and knows better than the backoff when it will have room.
    if (reconnect === 'paced') this.backoff.reset();
    const delayMs = this.backoff.nextMs(error.retryAfterMs);
    const isOutage = performance.now() + delayMs > this.#graceEndsMs;
    if (isOutage) this.observer.onRetry?.(error, Math.round(Date.now() + delayMs));
    await sleep(delayMs, this.signal).catch(() => {
      throw this.#abortReason(error);
    });
  }

  /** At the deadline, the last failure says more than TIMED_OUT. It must not claim that nothing happened, though. */
  #abortReason(error: unknown): unknown {
    const last = this.#last ?? error;
    if (!hasReason(this.signal.reason, 'TIMED_OUT') || !(last instanceof KindredError)) return this.signal.reason;
    const isInDoubt = this.#mayHaveApplied && !SAFE_METHODS.includes(this.call.method.name);
    if (!isInDoubt || hasReason(last, 'UNREACHABLE', 'OUTCOME_UNKNOWN')) return last;
    const advice = `one attempt may have taken effect, and another was refused (${last.message})`;
    return new KindredError('OUTCOME_UNKNOWN', advice, { ...last, cause: last });
  }
}
