import { ed25519 } from '@noble/curves/ed25519.js';
import { p256 } from '@noble/curves/nist.js';
import { fromHex, hex } from '../encoding/bytes.js';
import { invalid } from '../errors.js';
import type { Signer } from '../types.js';
import type { KeyValueStore } from './key-value-storage.js';

const CURVES = { 'P-256': p256, Ed25519: ed25519 };

/** An encrypted store of text, such as the iOS keychain. */
export interface SecretStore extends KeyValueStore {
  /** Deletes a private key, which may be gone already. */
  removeItem(key: string): unknown;
}

/**
 * Signs in JavaScript, with private keys that `store` keeps. For devices without a hardware key store.
 *
 * It does not encrypt the keys, or check that the store does.
 *
 * @example
 * {@includeCode ../../examples/native.ts#software}
 */
export function softwareSigner(store: SecretStore): Signer {
  if (!(['getItem', 'setItem', 'removeItem'] as const).every((name) => typeof store?.[name] === 'function')) {
    throw invalid('store', 'an object with the functions getItem, setItem and removeItem');
  }
  return {
    async create(alias, algorithm) {
      const { secretKey, publicKey } = CURVES[algorithm].keygen();
      await store.setItem(alias, hex(secretKey));
      return publicKey;
    },
    async sign(alias, bytes, { algorithm }) {
      const secretKey = await store.getItem(alias);
      if (!secretKey || !/^[0-9a-f]{64}$/.test(secretKey)) throw new Error('the store has no such key');
      return CURVES[algorithm].sign(bytes, fromHex(secretKey));
    },
    delete: (alias) => store.removeItem(alias),
  };
}
