/**
 * A token bucket: `burst` uses at once, and then one per interval. Unlike a backoff, no success resets it, so it also
 * holds when only one of several servers refuses.
 */
export class RetryBudget {
  #fullAtMs = 0;

  constructor(
    private readonly burst: number,
    private readonly intervalMs: number,
  ) {}

  get isEmpty(): boolean {
    return this.#fullAtMs - performance.now() > (this.burst - 1) * this.intervalMs;
  }

  spend(): void {
    this.#fullAtMs = Math.max(this.#fullAtMs, performance.now()) + this.intervalMs;
  }
}
