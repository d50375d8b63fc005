/**
 * The whole SDK for React Native 0.79 or later, with substitutes for what Hermes and React Native lack. Import
 * `react-native-get-random-values` first, and give {@link Kindred.open} a `storage` and a `signer`.
 *
 * @example
 * {@includeCode ../../examples/native.ts#hardware}
 *
 * @module @kindred/sdk/native
 */

// The substitutes come first, because loading the protobuf descriptors already decodes text.
import './install.js';

export * from '../index.js';
export { type KeyValueStore, keyValueStorage } from './key-value-storage.js';
export { type SecretStore, softwareSigner } from './software-signer.js';
