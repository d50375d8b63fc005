// Server nonces (RFC 9449 §9), in the Rust verifier's format. A nonce is authenticated, not stored:
//
//   base64url( issuer: 8 random bytes | time: 8 bytes, big-endian ms | first 16 bytes of HMAC-SHA-256 of both )
import { createHash, createHmac, randomBytes, timingSafeEqual } from 'node:crypto';
import { NONCE_SKEW_MS_MAX, NONCE_TTL_MS } from '../limits.js';
import { decode } from './jws.js';
import { badProof, earlyNonce, type Refusal } from './verdict.js';

const ISSUER = randomBytes(8);
const BODY_BYTES = 16;
const TAG_BYTES = 16;
const KEY_PREFIX = 'kindred dpop nonce key';
const derivedKeys = new WeakMap<Uint8Array, Buffer>();

export function issueNonce(secret: Uint8Array, nowMs: number): string {
  const body = Buffer.concat([ISSUER], BODY_BYTES);
  body.writeBigInt64BE(BigInt(nowMs), ISSUER.length);
  return Buffer.concat([body, tag(secret, body)]).toString('base64url');
}

/** Returns when the nonce was issued, if it is current and genuine under one of the secrets. */
export function verifyNonce(nonce: string, secrets: Uint8Array[], nowMs: number): { issuedMs: number } | Refusal {
  const bytes = decode(nonce, BODY_BYTES + TAG_BYTES);
  if (!bytes) return badProof('DPOP_NONCE_UNKNOWN');
  const body = bytes.subarray(0, BODY_BYTES);
  const isGenuine = secrets.some((secret) => timingSafeEqual(bytes.subarray(BODY_BYTES), tag(secret, body)));
  if (!isGenuine) return badProof('DPOP_NONCE_UNKNOWN');
  const issuedMs = Number(body.readBigInt64BE(ISSUER.length));
  const ageMs = nowMs - issuedMs;
  if (ageMs < -NONCE_SKEW_MS_MAX) return earlyNonce(Math.floor(-ageMs / 1_000));
  return ageMs <= NONCE_TTL_MS ? { issuedMs } : badProof('DPOP_NONCE_STALE');
}

function tag(secret: Uint8Array, body: Buffer): Buffer {
  let key = derivedKeys.get(secret);
  if (!key) derivedKeys.set(secret, (key = createHash('sha512').update(KEY_PREFIX).update(secret).digest()));
  return createHmac('sha256', key).update(body).digest().subarray(0, TAG_BYTES);
}
