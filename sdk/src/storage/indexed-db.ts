import { KindredError } from '../errors.js';
import type { KindredStorage, StorageKey } from './storage.js';

const STORE = 'kindred';

/**
 * Stores `value` if the stored value still equals `expected`, and returns whether it did. The comparison keeps the
 * transaction open until this tab's next task, and would block all tabs if this one froze. It is therefore skipped
 * while `isUnchanged` is certain.
 */
type CompareAndSet = (
  key: StorageKey,
  expected: unknown,
  value: unknown,
  isUnchanged: () => boolean,
) => Promise<boolean>;

const originals = new WeakMap<KindredStorage, { methods: KindredStorage; compareAndSet: CompareAndSet }>();

/** Not a method, because a storage whose `get` or `set` the app has replaced must not inherit it. */
export function compareAndSetOf(storage: KindredStorage): CompareAndSet | undefined {
  const { methods, compareAndSet } = originals.get(storage) ?? {};
  return storage.get === methods?.get && storage.set === methods.set ? compareAndSet : undefined;
}

/** Keeps the device in the IndexedDB database `name`, with a non-extractable key. */
export function indexedDbStorage(name = 'kindred'): KindredStorage {
  if (typeof indexedDB === 'undefined') {
    const advice =
      typeof location === 'undefined'
        ? "there is no IndexedDB here; set `storage` to fileStorage(directory) from '@kindred/sdk/node'"
        : 'this browser has no IndexedDB; allow site data or use another browser, or set `storage`';
    throw new KindredError('UNSUPPORTED', advice);
  }
  let persistence: Promise<boolean> | undefined;
  const storage: KindredStorage = {
    name: `indexeddb:${name}`,
    jsonOnly: false,
    get: (key) => transact(name, 'readonly', (store) => commit(store.get(key))),
    async set(key, value) {
      await transact(name, 'readwrite', (store) => commit(store.put(value, key)));
      // Only a device with a session has a token. Firefox asks the user, so nothing waits for the answer.
      if (key === 'token' && value) persistence ??= requestPersistence().catch(() => false);
    },
  };
  const compareAndSet: CompareAndSet = async (key, expected, value, isUnchanged) => {
    let isStored = false;
    await transact(name, 'readwrite', (store) => {
      const put = () => {
        isStored = true;
        return commit(store.put(value, key));
      };
      if (isUnchanged()) return put();
      const read = store.get(key);
      // A CryptoKey has no JSON form, but its public key is stored beside it.
      read.onsuccess = () => JSON.stringify(read.result) === JSON.stringify(expected) && put();
      return read;
    });
    return isStored;
  };
  originals.set(storage, { methods: { ...storage }, compareAndSet });
  return storage;
}

/** An automatic commit waits for this tab's next task. If the tab froze first, the transaction would block others. */
function commit(last: IDBRequest): IDBRequest {
  last.transaction?.commit();
  return last;
}

/** Asks the browser not to evict this site's data. A worker cannot ask. */
async function requestPersistence(): Promise<boolean> {
  return (await navigator.storage.persisted()) || navigator.storage.persist();
}

/** Connects for each transaction. They are rare, and browsers drop idle connections without notice. */
async function transact(name: string, mode: IDBTransactionMode, act: (store: IDBObjectStore) => IDBRequest) {
  const database = await new Promise<IDBDatabase>((resolve, reject) => {
    const request = indexedDB.open(name, 1);
    request.onupgradeneeded = () => request.result.createObjectStore(STORE);
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error ?? new Error('the database did not open'));
  });
  try {
    return await new Promise<unknown>((resolve, reject) => {
      // A key must be on disk before the server learns of it.
      const transaction = database.transaction(STORE, mode, { durability: 'strict' });
      const request = act(transaction.objectStore(STORE));
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(transaction.error ?? new Error('the transaction was aborted'));
    });
  } finally {
    database.close();
  }
}
