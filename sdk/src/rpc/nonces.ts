import { NONCES_MAX } from '../limits.js';

/** The latest server nonce for each topic. Evicts the oldest. */
export class Nonces<T> {
  readonly #latest = new Map<string, T>();

  get(topic: string): T | undefined {
    return this.#latest.get(topic);
  }

  /** Returns whether there was a nonce to keep. */
  set(topic: string, nonce: T | null | undefined): boolean {
    if (!nonce) return false;
    this.#latest.delete(topic);
    const [oldest] = this.#latest.keys();
    if (oldest !== undefined && this.#latest.size >= NONCES_MAX) this.#latest.delete(oldest);
    this.#latest.set(topic, nonce);
    return true;
  }
}
