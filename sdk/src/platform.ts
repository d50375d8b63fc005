// What the SDK needs of its platform, and the substitutes that `@kindred/sdk/native` installs.
import { KindredError } from './errors.js';
import type { KindredOptions } from './types.js';

/** The part of BroadcastChannel that the SDK uses. */
export interface Channel {
  onmessage: ((event: never) => void) | null;
  postMessage(message: unknown): void;
  close(): void;
}

export const substitutes: {
  sha256?: (bytes: Uint8Array) => Uint8Array;
  verify?: (publicKey: Uint8Array, bytes: Uint8Array, signature: Uint8Array) => boolean;
  Channel?: new (name: string) => Channel;
  /** Throws UNSUPPORTED for a lack that has no substitute. */
  check?: (options: KindredOptions) => void;
} = {};

export function openChannel(name: string): Channel {
  return new (substitutes.Channel ?? BroadcastChannel)(name);
}

export function isReactNative(): boolean {
  return (globalThis.navigator as Navigator | undefined)?.product === 'ReactNative';
}

export function defaultPlatform(): string {
  if (isReactNative()) return 'react-native';
  return typeof location === 'undefined' ? 'node' : 'web';
}

export function checkPlatform(options: KindredOptions): void {
  const unsupported = (lack: string, remedy: string) => {
    const advice = isReactNative() && !substitutes.check ? "import from '@kindred/sdk/native'" : remedy;
    return new KindredError('UNSUPPORTED', `${lack}; ${advice}`);
  };
  const needed = ['AbortController', 'Headers', 'TextEncoder'];
  if (!substitutes.Channel) needed.push('BroadcastChannel');
  if (!options.fetch) needed.push('fetch');
  const missing = needed.filter((name) => Reflect.get(globalThis, name) === undefined);
  if (missing.length > 0)
    throw unsupported(`this platform lacks ${missing.join(', ')}`, 'update it, or load a polyfill');
  if (substitutes.check) return substitutes.check(options);
  if (!globalThis.crypto?.subtle)
    throw unsupported('WebCrypto is missing', 'serve the page over HTTPS or from localhost');
}
