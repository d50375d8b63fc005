import { setImmediate } from 'node:timers/promises';
import { POLL_MS, RETRY_MS_MAX, SECOND_MS } from './limits.js';
import { warn } from './log.js';

/** Returns true to run again at once. */
type Step = () => Promise<boolean | void>;

/** Repeats a step until the signal aborts, whatever it throws. */
export class Worker {
  readonly stopped: Promise<void>;
  #wake = () => {};

  constructor(name: string, signal: AbortSignal, step: Step, intervalMs = POLL_MS) {
    signal.addEventListener('abort', () => this.wake());
    this.stopped = this.#run(name, signal, step, intervalMs);
  }

  /** Skips the current or the next pause. */
  wake(): void {
    this.#wake();
  }

  async #run(name: string, signal: AbortSignal, step: Step, intervalMs: number): Promise<void> {
    while (!signal.aborted) {
      const woken = new Promise<void>((resolve) => (this.#wake = resolve));
      const hasMore = await step().catch((error: unknown) => warn(`${name} failed`, error));
      const timer = setTimeout(this.#wake, intervalMs);
      // SQLite is synchronous, so a busy worker must yield to requests.
      await (hasMore ? setImmediate() : woken);
      clearTimeout(timer);
    }
  }
}

export function retryAt(failures: number): number {
  return Date.now() + Math.min(SECOND_MS * 2 ** failures, RETRY_MS_MAX);
}
