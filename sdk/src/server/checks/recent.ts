/** Keeps at least the `capacity` entries that were used last, and at most twice as many. */
export class Recent<T> {
  readonly #capacity: number;
  // Two generations need no work on a hit, unlike a list in the order of use.
  #young = new Map<string, T>();
  #old = new Map<string, T>();

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  get(key: string): T | undefined {
    const young = this.#young.get(key);
    if (young !== undefined) return young;
    const old = this.#old.get(key);
    return old === undefined ? undefined : this.set(key, old);
  }

  set(key: string, value: T): T {
    if (this.#young.size >= this.#capacity) [this.#old, this.#young] = [this.#young, new Map<string, T>()];
    // A slice of a string keeps the whole of it in memory.
    this.#young.set(Buffer.from(key).toString(), value);
    return value;
  }
}
