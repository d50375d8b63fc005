// The value stored under `token`. A login page writes it too, for the page that continues with the session.
import { base64Decode } from '@bufbuild/protobuf/wire';
import type { DeviceKey } from '../crypto/keys.js';
import { fromUtf8, hex, sha256 } from '../encoding/bytes.js';
import { canonical } from '../encoding/canonical.js';
import type { Token } from '../gen/link/kindred/session/v1/model_pb.js';
import { CLOCK_TOLERANCE_MS } from '../limits.js';
import type { Store } from './store.js';

export interface StoredToken {
  jwt: string;
  /** Covers the JWT, the session and the key, so a damaged or foreign token is never used. */
  checksum: string;
  /** On the device's wall clock, the only one that survives a restart. */
  receivedAt: number;
  renewAfterMs: number;
}

export function checksum(jwt: string, session: string, key: DeviceKey): Promise<string> {
  return sha256(canonical('kindred/stored-token/v1', [jwt, session, key.publicKey])).then(hex);
}

/** Call it as soon as the token has arrived. */
export async function toStoredToken({ jwt, renewAfterMs }: Token, session: string, key: DeviceKey) {
  const stored = { jwt, receivedAt: Date.now(), renewAfterMs: Number(renewAfterMs) };
  return { ...stored, checksum: await checksum(jwt, session, key) } satisfies StoredToken;
}

/**
 * Stores the token that came with a link, unless its time of issue disagrees with the device's corrected clock. The
 * session then begins with RenewToken, which measures the clock's error. Call it under the record's lock.
 */
export async function storeFirstToken(store: Store, token: Token, session: string, key: DeviceKey): Promise<void> {
  const stored = await toStoredToken(token, session, key);
  const [, claims = ''] = token.jwt.split('.');
  const { iat } = JSON.parse(fromUtf8(base64Decode(claims))) as { iat: number };
  // `iat` is rounded down to a second.
  const errorMs = stored.receivedAt - store.record.value.clockAheadMs - (iat + 0.5) * 1000;
  if (Math.abs(errorMs) <= CLOCK_TOLERANCE_MS) await store.storage.set('token', stored);
}
