import * as idb from 'idb-keyval';
import { useEffect, useState } from 'preact/hooks';

const database = idb.createStore('kindred-demo', 'values');

/** An automatic commit waits for this tab's next task. If the tab froze first, the transaction would block others. */
function transact<T>(mode: IDBTransactionMode, act: (store: IDBObjectStore) => IDBRequest<T>): Promise<T> {
  return database(mode, async (store) => {
    const request = act(store);
    store.transaction.commit();
    await idb.promisifyRequest(store.transaction);
    return request.result;
  });
}

/** A value in IndexedDB, which can hold non-extractable keys. All tabs see its changes. */
export class Stored<T> {
  constructor(private readonly key: string) {}

  get(): Promise<T | undefined> {
    return transact('readonly', (store) => store.get(this.key) as IDBRequest<T | undefined>);
  }

  /** Atomic across tabs. */
  async update(change: (value: T | undefined) => T | undefined): Promise<void> {
    await idb.update<T | undefined>(this.key, change, database);
    this.announce();
  }

  async clear(): Promise<void> {
    await transact('readwrite', (store) => store.delete(this.key));
    this.announce();
  }

  /** Calls `listener` with the current value and after each change. Returns a function that stops it. */
  subscribe(listener: (value: T | undefined) => void): () => void {
    const channel = this.channel();
    const read = () => void this.get().then(listener);
    channel.onmessage = read;
    read();
    return () => channel.close();
  }

  private announce(): void {
    const channel = this.channel();
    channel.postMessage('changed');
    channel.close();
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
