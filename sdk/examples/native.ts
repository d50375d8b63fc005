// Examples for the API reference. A `declare` stands for a native module, which is not installed here.
import type { KeyValueStore } from '@kindred/sdk/native';

declare const AsyncStorage: KeyValueStore;
declare const keys: {
  generateKeypair(id: string, biometrics: boolean): Promise<void>;
  getPublicBytesForKeyId(id: string): Promise<Uint8Array>;
  sign(id: string, bytes: Uint8Array, biometrics: boolean): Promise<Uint8Array>;
  deleteKey(id: string): Promise<void>;
};
declare const SecureStore: {
  getItemAsync(key: string): Promise<string | null>;
  setItemAsync(key: string, value: string): Promise<void>;
  deleteItemAsync(key: string): Promise<void>;
};

// #region hardware
import { Kindred, keyValueStorage } from '@kindred/sdk/native';

// `keys` is the module @animo-id/expo-secure-environment.
export const phone = await Kindred.open({
  url: 'https://kindred.example',
  storage: keyValueStorage(AsyncStorage),
  signer: {
    async create(alias) {
      await keys.generateKeypair(alias, false);
      return keys.getPublicBytesForKeyId(alias);
    },
    sign: (alias, bytes) => keys.sign(alias, bytes, false),
    delete: (alias) => keys.deleteKey(alias),
  },
});
// #endregion hardware

// #region software
import { softwareSigner } from '@kindred/sdk/native';

// `SecureStore` is the module expo-secure-store.
export const signer = softwareSigner({
  getItem: SecureStore.getItemAsync,
  setItem: SecureStore.setItemAsync,
  removeItem: SecureStore.deleteItemAsync,
});
// #endregion software
