// Signatures over an app's own bytes. Their tag differs from those of proofs and approvals, and a DPoP proof never
// starts with a zero byte, so an app cannot be tricked into signing any of these.
import { type Bytes, concat, fromHex, hex } from '../encoding/bytes.js';
import { canonical } from '../encoding/canonical.js';
import { invalid, isNamed, KindredError } from '../errors.js';
import { substitutes } from '../platform.js';
import { PARAMETERS } from './keys.js';

const P = 0xffffffff00000001000000000000000000000000ffffffffffffffffffffffffn;
const B = 0x5ac635d8aa3a93e7b3ebbd55769886bc651d06b0cc53b0f63bce3c3e27d2604bn;

export function appBytes(purpose: string, bytes: Uint8Array): Bytes {
  if (typeof purpose !== 'string' || !purpose) throw invalid('purpose', 'text that names the use of the signature');
  if (!ArrayBuffer.isView(bytes)) throw invalid('bytes', 'a Uint8Array');
  return canonical('kindred/app/v1', [purpose, bytes]);
}

/**
 * Checks a 64-byte signature from `Kindred.sign`. A malformed key or signature gives false.
 *
 * It does not check that the key belongs to a live session, or that the signature is recent.
 */
export async function verify(deviceKey: Uint8Array, purpose: string, bytes: Uint8Array, signature: Uint8Array) {
  return verifyBytes(deviceKey, appBytes(purpose, bytes), signature);
}

export async function verifyBytes(deviceKey: Uint8Array, bytes: Bytes, signature: Uint8Array): Promise<boolean> {
  if (substitutes.verify) return substitutes.verify(deviceKey, bytes, signature);
  const parameters = PARAMETERS[deviceKey.length === 32 ? 'Ed25519' : 'P-256'];
  const raw = deviceKey.length === 33 ? decompress(deviceKey) : new Uint8Array(deviceKey);
  try {
    const key = await crypto.subtle.importKey('raw', raw, parameters, false, ['verify']);
    return await crypto.subtle.verify(parameters, key, new Uint8Array(signature), bytes);
  } catch (error) {
    if (isNamed(error, 'DataError')) return false;
    if (!globalThis.crypto?.subtle || isNamed(error, 'NotSupportedError')) {
      const advice = `this platform cannot verify ${parameters.name} signatures; update it, and serve pages over HTTPS`;
      throw new KindredError('UNSUPPORTED', advice, { cause: error });
    }
    throw error;
  }
}

/** WebCrypto need not import compressed points (SEC 1 §2.3.4). It does check that the result is on the curve. */
export function decompress(point: Uint8Array): Bytes {
  const prefix = point[0];
  if (prefix !== 2 && prefix !== 3) return new Uint8Array(point);
  const x = BigInt(`0x${hex(point.subarray(1))}`);
  // P is 3 modulo 4, so a square root is the power (P + 1) / 4.
  let [root, base] = [1n, (x * x * x - 3n * x + B) % P];
  for (let exponent = (P + 1n) / 4n; exponent > 0n; exponent >>= 1n) {
    if (exponent & 1n) root = (root * base) % P;
    base = (base * base) % P;
  }
  const y = Number(root & 1n) === prefix - 2 ? root : P - root;
  return concat([Uint8Array.of(4), point.subarray(1), fromHex(y.toString(16).padStart(64, '0'))]);
}
