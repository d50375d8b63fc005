import { KindredError } from '../errors.js';
import type { KindredStorage } from './storage.js';

const STORE = 'kindred';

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
  return {
    name: `indexeddb:${name}`,
    jsonOnly: false,
    get: (key) => transact(name, 'readonly', (store) => store.get(key)),
    async set(key, value) {
      await transact(name, 'readwrite', (store) => store.put(value, key));
      // Only a device with a session has a token. Firefox asks the user, so nothing waits for the answer.
      if (key === 'token' && value) persistence ??= requestPersistence().catch(() => false);
    },
  };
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
