import { waitFor } from './abort.js';

/** Calls an app's listener. Its exception is reported as uncaught, like that of a DOM event listener. */
export function notify<A extends unknown[]>(listener: ((...args: A) => void) | undefined, ...args: A): void {
  try {
    listener?.(...args);
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
}

/** A value whose changes can be followed. */
export class Observable<T> {
  readonly #listeners = new Set<(value: T) => void>();
  #value: T;

  constructor(value: T) {
    this.#value = value;
  }

  get value(): T {
    return this.#value;
  }

  set(value: T): void {
    this.#value = value;
    for (const listener of [...this.#listeners]) notify(listener, value);
  }

  /** Returns a function that unsubscribes. */
  subscribe(listener: (value: T) => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** Returns the first value, starting with the current one, that passes the test. */
  async until(test: (value: T) => boolean, signal: AbortSignal): Promise<T> {
    signal.throwIfAborted();
    if (test(this.#value)) return this.#value;
    return waitFor(signal, (resolve) => this.subscribe((value) => test(value) && resolve(value)));
  }
}
