// A DPoP proof (RFC 9449 §4.3), apart from its nonce and whether it is a replay.
import { createHash, type KeyObject } from 'node:crypto';
import { calculateJwkThumbprint, type JWK } from 'jose';
import { isObject, type JsonObject, parseObject } from '../json.js';
import { CACHED_DEVICES, CACHED_HEADER_BYTES_MAX, JTI_BYTES_MAX, PROOF_BYTES_MAX } from '../limits.js';
import { decode, importKey, isSignedBy, split } from './jws.js';
import { Recent } from './recent.js';
import { expectedUrls, normalizeUrl } from './url.js';
import { badProof, isRefusal, malformedProof, type Refusal, wrongMethod, wrongUrl } from './verdict.js';

/** The members of a JWK that hold private or symmetric key material (RFC 7518 §6). */
const PRIVATE_MEMBERS = ['d', 'p', 'q', 'dp', 'dq', 'qi', 'oth', 'k'];
const COORDINATE_BYTES = 32;
const NOT_JWT = 'it must be a JWT of three base64url parts without padding';

/** What a proof must have been signed for. */
export interface Expected {
  method: string;
  url: string;
  publicUrls: readonly string[];
  token: string;
}

export interface Proof {
  /** The thumbprint of the key that signed it. */
  holder: string;
  jti: string;
  nonce: string;
}

interface Signer {
  key: KeyObject;
  holder: string;
}

/** By the encoded header, which is the same in all proofs of a device. Nothing but that text decides an entry. */
const signers = new Recent<Signer>(CACHED_DEVICES);

export async function verifyProof(proof: string, expected: Expected): Promise<Proof | Refusal> {
  if (proof.length > PROOF_BYTES_MAX) return malformedProof(`it must be at most ${PROOF_BYTES_MAX} bytes long`);
  const parts = split(proof);
  const claims = parseObject(parts.payload);
  if (!parts.header || !claims) return malformedProof(NOT_JWT);
  const signer = signers.get(parts.header) ?? (await learnSigner(parts.header));
  if (isRefusal(signer)) return signer;
  const { jti, htm, htu, iat, ath, nonce } = claims;
  if (typeof jti !== 'string' || !jti || Buffer.byteLength(jti) > JTI_BYTES_MAX) {
    return malformedProof(`jti must be a string of 1 to ${JTI_BYTES_MAX} bytes`);
  }
  if (typeof htm !== 'string') return malformedProof('htm must be the method of the request');
  if (typeof htu !== 'string') return malformedProof('htu must be the URL of the request');
  if (typeof iat !== 'number') return malformedProof('iat must be a number of seconds since 1970');
  if (!isSignedBy(parts, signer.key)) return badProof('DPOP_SIGNATURE');
  if (htm !== expected.method) return wrongMethod(htm, expected.method);
  const signedUrl = normalizeUrl(htu);
  const urls = expectedUrls(expected.url, expected.publicUrls);
  if (!signedUrl || !urls.includes(signedUrl)) return wrongUrl(signedUrl, urls);
  if (ath !== createHash('sha256').update(expected.token).digest('base64url')) return badProof('DPOP_TOKEN_HASH');
  if (typeof nonce !== 'string') return badProof('DPOP_NONCE_MISSING');
  return { holder: signer.holder, jti, nonce };
}

async function learnSigner(encoded: string): Promise<Signer | Refusal> {
  const header = parseObject(decode(encoded));
  const signer = header ? await readSigner(header) : malformedProof(NOT_JWT);
  return isRefusal(signer) || encoded.length > CACHED_HEADER_BYTES_MAX ? signer : signers.set(encoded, signer);
}

async function readSigner(header: JsonObject): Promise<Signer | Refusal> {
  const { typ, alg, jwk: members } = header;
  // `typ` is a media type, whose case and prefix do not matter (RFC 7515 §4.1.9).
  if (typeof typ !== 'string' || !/^(application\/)?dpop\+jwt$/i.test(typ)) {
    return malformedProof('typ must be dpop+jwt');
  }
  if ('crit' in header) return malformedProof('crit must be absent, because no extension is supported');
  if (!isObject(members)) return malformedProof("jwk must hold the device's public key");
  if (PRIVATE_MEMBERS.some((name) => name in members)) {
    return malformedProof('jwk must not contain a private key; replace the device key');
  }
  const { kty, crv, x, y } = members;
  const isP256 = alg === 'ES256' && kty === 'EC' && crv === 'P-256';
  if (!isP256 && !((alg === 'EdDSA' || alg === 'Ed25519') && kty === 'OKP' && crv === 'Ed25519')) {
    return malformedProof('alg must be ES256 with a P-256 jwk, or EdDSA or Ed25519 with an Ed25519 jwk');
  }
  const coordinates = isP256 ? { x, y } : { x };
  const jwk = { kty, crv, ...coordinates } as JWK;
  const isComplete = Object.values(coordinates).every((coordinate) => decode(coordinate, COORDINATE_BYTES));
  const key = isComplete && (await importKey(jwk, alg));
  if (key) return { key, holder: await calculateJwkThumbprint(jwk) };
  return malformedProof('jwk must be a point on its curve, with 32 bytes of base64url for each coordinate');
}
