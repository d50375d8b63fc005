// The parts are read here and not by `jose`, because a refusal names the first rule that is broken, and because `jose`
// accepts spellings of base64url that the Rust client does not.
import { KeyObject, verify } from 'node:crypto';
import { type CryptoKey, importJWK, type JWK } from 'jose';

const SIGNATURE_BYTES = 64;

/** Returns undefined unless the value is canonical, unpadded base64url, and has `length` bytes if that is given. */
export function decode(text: unknown, length?: number): Buffer | undefined {
  if (typeof text !== 'string') return undefined;
  const bytes = Buffer.from(text, 'base64url');
  return bytes.toString('base64url') === text && bytes.length === (length ?? bytes.length) ? bytes : undefined;
}

/** A compact JWS. Its header is still encoded, and the other parts are undefined if they cannot be decoded. */
export interface Jws {
  header?: string;
  payload?: Buffer;
  signature?: Buffer;
  /** The text that the signature covers. */
  signed?: string;
}

export function split(jws: string): Jws {
  const parts = jws.split('.');
  if (parts.length !== 3) return {};
  const signed = jws.slice(0, jws.lastIndexOf('.'));
  return { header: parts[0], payload: decode(parts[1]), signature: decode(parts[2], SIGNATURE_BYTES), signed };
}

/** Returns undefined unless `jwk` is a valid key for `alg`. */
export function importKey(jwk: JWK, alg: string): Promise<KeyObject | undefined> {
  return importJWK(jwk, alg).then(
    (key) => KeyObject.from(key as CryptoKey),
    () => undefined,
  );
}

/** For a P-256 or an Ed25519 key. Handing the work to another thread, as WebCrypto does, costs half as much again. */
export function isSignedBy({ signed, signature }: Jws, key: KeyObject): boolean {
  if (signed === undefined || !signature) return false;
  const hash = key.asymmetricKeyType === 'ec' ? 'sha256' : null;
  return verify(hash, Buffer.from(signed), { key, dsaEncoding: 'ieee-p1363' }, signature);
}
