// Calls the app's hook for a replay cache that its processes share.
import { abortable, Scope } from '../concurrency/abort.js';
import { notify } from '../concurrency/observable.js';
import { KindredError, messageOf } from '../errors.js';
import { badProof, type Refusal, UNDETERMINED } from './checks/verdict.js';
import { FIRST_USE_TIMEOUT_MS, NONCE_SKEW_MS_MAX, NONCE_TTL_MS } from './limits.js';

/**
 * Atomically stores `id` for `ttlMs`. Its result, or that of its promise, is truthy only if `id` was not there.
 *
 * If it throws or takes over 2 s, the request gets 503.
 */
export type IsFirstUse = (id: string, ttlMs: number) => unknown;

/** A nonce may be ahead of the process that first sees it, and another process may be behind. */
const TTL_MS = NONCE_TTL_MS + 2 * NONCE_SKEW_MS_MAX;

export function sharedReplayCache(isFirstUse: IsFirstUse, onError: (error: KindredError) => void) {
  let isFailing = false;
  return async (id: string): Promise<Refusal | undefined> => {
    try {
      const ask = (signal: AbortSignal) => abortable(signal, () => Promise.resolve(isFirstUse(id, TTL_MS)));
      const isFirst = await new Scope([], FIRST_USE_TIMEOUT_MS).run(ask);
      isFailing = false;
      return isFirst ? undefined : badProof('DPOP_REPLAYED');
    } catch (cause) {
      const advice = `isFirstUse failed (${messageOf(cause)}); requests get 503 until it works again`;
      if (!isFailing) notify(onError, new KindredError('STORAGE_FAILED', advice, { retryable: true, cause }));
      isFailing = true;
      return UNDETERMINED;
    }
  };
}
