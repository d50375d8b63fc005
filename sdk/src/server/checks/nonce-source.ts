import type { Checkpoint } from '../backend/feed-lines.js';
import { NONCE_CLOCK_STEP_MS_MAX, NONCE_CLOCK_TOLERANCE_MS, NONCE_TTL_MS } from '../limits.js';
import type { Clock } from './clock.js';

/** The time and the secrets of DPoP nonces. Both come from the cluster, so that the processes of an app agree. */
export class NonceSource {
  /** The first issues nonces. */
  secrets: Uint8Array[] = [];
  readonly #clock: Clock;
  /** When each secret was last in a checkpoint. A removed one stays until its nonces have expired. */
  readonly #seenMs = new Map<string, number>();
  #offsetMs: number;
  #largeStepsMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#offsetMs = clock.wallMs() - clock.monotonicMs();
  }

  nowMs(): number {
    return Math.round(this.#clock.monotonicMs() + this.#offsetMs);
  }

  /**
   * Converts a time for the replay cache. That follows small steps of the clock, so that a dropped proof stays below
   * its floor. It ignores large ones, which would leave the floor in the future.
   */
  toCacheMs(timeMs: number): number {
    return timeMs - this.#largeStepsMs;
  }

  apply({ now_ms: wallMs, nonce_keys: current = [] }: Checkpoint): void {
    const nowMs = this.#clock.monotonicMs();
    const stepMs = wallMs - this.nowMs();
    if (Math.abs(stepMs) > NONCE_CLOCK_TOLERANCE_MS) this.#offsetMs += stepMs;
    if (Math.abs(stepMs) > NONCE_CLOCK_STEP_MS_MAX) this.#largeStepsMs += stepMs;
    for (const secret of current) this.#seenMs.set(secret, nowMs);
    for (const [secret, seenMs] of this.#seenMs) if (nowMs - seenMs > NONCE_TTL_MS) this.#seenMs.delete(secret);
    this.secrets = [...new Set([...current, ...this.#seenMs.keys()])].map((secret) => Buffer.from(secret, 'hex'));
  }
}
