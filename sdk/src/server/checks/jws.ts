// `jose` verifies the signatures. The parts are also read here, because a refusal names the first rule that is broken,
// and because `jose` accepts spellings of base64url that the Rust client does not.
import { compactVerify, type CryptoKey, errors } from 'jose';

const SIGNATURE_BYTES = 64;

/** Returns undefined unless the value is canonical, unpadded base64url, and has `length` bytes if that is given. */
export function decode(text: unknown, length?: number): Buffer | undefined {
  if (typeof text !== 'string') return undefined;
  const bytes = Buffer.from(text, 'base64url');
  return bytes.toString('base64url') === text && bytes.length === (length ?? bytes.length) ? bytes : undefined;
}

/** The decoded parts of a compact JWS. Those that cannot be decoded are undefined. */
export function split(jws: string): { header?: Buffer; payload?: Buffer; signature?: Buffer } {
  const parts = jws.split('.');
  if (parts.length !== 3) return {};
  return { header: decode(parts[0]), payload: decode(parts[1]), signature: decode(parts[2], SIGNATURE_BYTES) };
}

export async function isSignedBy(jws: string, key: CryptoKey): Promise<boolean> {
  try {
    await compactVerify(jws, key, { algorithms: ['ES256', 'EdDSA', 'Ed25519'] });
    return true;
  } catch (error) {
    if (error instanceof errors.JOSEError) return false;
    throw error;
  }
}
