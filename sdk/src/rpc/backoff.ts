import { sleep } from '../concurrency/abort.js';
import { BACKOFF_MAX_MS, BACKOFF_MIN_MS } from '../limits.js';

/** Exponential delays, with jitter so that devices that failed together do not retry together. */
export class Backoff {
  #failures = 0;

  /** `atLeastMs` is the server's RetryInfo. */
  nextMs(atLeastMs = 0): number {
    const ceilingMs = Math.min(BACKOFF_MIN_MS * 2 ** this.#failures++, BACKOFF_MAX_MS);
    return Math.max(ceilingMs / 2, atLeastMs) * (1 + Math.random());
  }

  wait(signal: AbortSignal, atLeastMs?: number): Promise<void> {
    return sleep(this.nextMs(atLeastMs), signal);
  }

  reset(): void {
    this.#failures = 0;
  }
}
