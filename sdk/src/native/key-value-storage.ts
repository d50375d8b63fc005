import { invalid } from '../errors.js';
import type { KindredStorage } from '../storage/storage.js';

/** A store of text, such as AsyncStorage. `setItem` must be atomic, and durable once it has returned. */
export interface KeyValueStore {
  /** Returns null or undefined only if the key has no value. If the store cannot be read, it must throw. */
  getItem(key: string): string | null | undefined | Promise<string | null | undefined>;
  /** Replaces the value. The SDK awaits the result. */
  setItem(key: string, value: string): unknown;
}

/**
 * Keeps the device as JSON under the keys `NAME.device` and `NAME.token`. With a `signer`, they hold no private key.
 * Only one JavaScript runtime at a time may use a name, and two stores in one app need different names.
 */
export function keyValueStorage(store: KeyValueStore, name = 'kindred'): KindredStorage {
  if (typeof store?.getItem !== 'function' || typeof store.setItem !== 'function') {
    throw invalid('store', 'an object with the functions getItem and setItem');
  }
  return {
    name: `key-value:${name}`,
    jsonOnly: true,
    async get(key) {
      const text = await store.getItem(`${name}.${key}`);
      if (text === null || text === undefined) return undefined;
      try {
        return JSON.parse(text) as unknown;
      } catch {
        // The parser's message quotes the text, which may hold a private key.
        throw new Error(`${name}.${key} is not valid JSON`);
      }
    },
    async set(key, value) {
      await store.setItem(`${name}.${key}`, JSON.stringify(value));
    },
  };
}
