import * as idb from 'idb-keyval';
import { useEffect, useState } from 'preact/hooks';

const database = idb.createStore('kindred-demo', 'values');

/** A value in IndexedDB, which can hold non-extractable keys. All tabs see its changes. */
export class Stored<T> {
  constructor(private readonly key: string) {}

  get(): Promise<T | undefined> {
    return idb.get<T>(this.key, database);
  }

  /** Atomic across tabs. */
  async update(change: (value: T | undefined) => T | undefined): Promise<void> {
    await idb.update<T | undefined>(this.key, change, database);
    const channel = this.channel();
    channel.postMessage('changed');
    channel.close();
  }

  clear(): Promise<void> {
    return this.update(() => undefined);
  }

  /** Calls `listener` with the current value and after each change. Returns a function that stops it. */
  subscribe(listener: (value: T | undefined) => void): () => void {
    const channel = this.channel();
    const read = () => void this.get().then(listener);
    channel.onmessage = read;
    read();
    return () => channel.close();
  }

  private channel(): BroadcastChannel {
    return new BroadcastChannel(`kindred-demo/${this.key}`);
  }
}

export function useStored<T>(stored: Stored<T>): T | undefined {
  const [value, setValue] = useState<T>();
  useEffect(() => stored.subscribe(setValue), [stored]);
  return value;
}
