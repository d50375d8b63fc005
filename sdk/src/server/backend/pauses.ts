import { forever, onAbort, Scope } from '../../concurrency/abort.js';
import { CATCH_UP_MS_MAX, CATCH_UP_RETRY_MS, PAUSE_MS_MIN } from '../limits.js';

/** Notices that the process has been paused, as on a serverless platform, and holds checks until it has caught up. */
export class Pauses {
  readonly #signal: AbortSignal;
  readonly #onResume: () => void;
  /** On the wall clock, because the monotonic one stands still in a suspended machine. A step costs one reconnect. */
  #lastRunMs = Date.now();
  #catchUp?: Scope;

  constructor(signal: AbortSignal, onResume: () => void) {
    this.#signal = signal;
    this.#onResume = onResume;
    const timer = setInterval(() => this.detect(), PAUSE_MS_MIN / 4).unref();
    onAbort(signal, () => clearInterval(timer));
  }

  /** After a pause, a request or a line of the stream may be handled before the timer, so those call this too. */
  detect(): void {
    const wasPaused = Math.abs(Date.now() - this.#lastRunMs) > PAUSE_MS_MIN;
    this.#lastRunMs = Date.now();
    if (!wasPaused) return;
    if (!this.#catchUp || this.#catchUp.signal.aborted) this.#catchUp = new Scope([this.#signal]);
    this.#catchUp.setDeadline(CATCH_UP_MS_MAX);
    this.#onResume();
  }

  get isCatchingUp(): boolean {
    return this.#catchUp?.signal.aborted === false;
  }

  /** Every node has failed once. */
  giveUpSoon(): void {
    this.#catchUp?.setDeadline(CATCH_UP_RETRY_MS);
  }

  /** The missed revocations have arrived. */
  release(): void {
    this.#catchUp?.end();
  }

  async wait(): Promise<void> {
    this.detect();
    while (this.#catchUp && !this.#catchUp.signal.aborted) {
      await forever(this.#catchUp.signal).catch(() => {});
      this.detect();
    }
  }
}
