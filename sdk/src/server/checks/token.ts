// The format and signature of a token (docs/reference/tokens.md).
import { isUtf8 } from 'node:buffer';
import type { KeyObject } from 'node:crypto';
import { ACCOUNT_BYTES_MAX } from '../../limits.js';
import { isObject, isUnsigned, type JsonObject, parseObject } from '../json.js';
import { TOKEN_BYTES_MAX } from '../limits.js';
import { decode, isSignedBy, split } from './jws.js';
import type { Recent } from './recent.js';
import { badToken, isRefusal, type Refusal, type Session } from './verdict.js';

/** The characters that `sub` holds literally. All other bytes are percent-encoded in upper case. */
const LITERAL = /[A-Za-z0-9\-._~!$&'()*+,;=@]/;
const LOW_SURROGATES = 0xdc00;

export interface KeySet {
  issuer: string;
  /** By `kid`, which is `REGION.THUMBPRINT`. */
  keys: ReadonlyMap<string, KeyObject>;
  /** The tokens that these keys have signed. Other keys start with none. */
  verified: Recent<Token>;
}

/** The claims by which access can be taken away from a token that was accepted. */
export interface Grant {
  epoch: number;
  keyGeneration: number;
  /** The end of the session's lifetime in Unix seconds, or Infinity. */
  endS: number;
  /** The signing key, unless the token is unknown. */
  kid?: string;
}

export interface Token {
  session: Session;
  grant: Grant;
  region: string;
  expiresS: number;
  /** The thumbprint of the device key. */
  holder: string;
}

/** Ignores expiry and revocation, so the result for a token never changes. */
export function verifyToken(text: string, keys: KeySet): Token | Refusal {
  const known = keys.verified.get(text);
  if (known) return known;
  const token = readToken(text, keys);
  return isRefusal(token) ? token : keys.verified.set(text, token);
}

function readToken(token: string, { issuer, keys }: KeySet): Token | Refusal {
  const parts = token.length <= TOKEN_BYTES_MAX ? split(token) : {};
  const { alg, typ, kid, ...others } = parseObject(decode(parts.header)) ?? {};
  const isKnownHeader = alg === 'EdDSA' && typ === 'at+jwt' && Object.keys(others).length === 0;
  if (!isKnownHeader || typeof kid !== 'string' || !parts.payload || !parts.signature) {
    return badToken('TOKEN_UNREADABLE');
  }
  const key = keys.get(kid);
  if (!key) return badToken('TOKEN_KEY');
  if (!isSignedBy(parts, key)) return badToken('TOKEN_SIGNATURE');
  const claims = parseObject(parts.payload);
  if (!claims || !hasClaims(claims)) return badToken('TOKEN_UNREADABLE');
  if (claims.iss !== issuer) return badToken('TOKEN_ISSUER');
  const account = parseSubject(claims.sub);
  const hasIds = /^[0-9a-f]{32}$/.test(claims.sid) && decode(claims.jti, 16) && decode(claims.cnf.jkt, 32);
  if (account === undefined || !hasIds) return badToken('TOKEN_UNREADABLE');
  if (claims.aud !== 'kindred-edge') return badToken('TOKEN_AUDIENCE');
  if (claims.hr !== kid.slice(0, kid.lastIndexOf('.'))) return badToken('TOKEN_REGION');
  const role = (['primary', 'companion'] as const).find((known) => known === claims.device_role);
  return {
    session: { account, id: claims.sid, role, ...(isUnsigned(claims.ag) && { generation: claims.ag }) },
    region: claims.hr,
    expiresS: claims.exp,
    grant: {
      epoch: isUnsigned(claims.ae) ? claims.ae : 0,
      keyGeneration: claims.gen,
      endS: claims.end ?? Infinity,
      kid,
    },
    holder: claims.cnf.jkt,
  };
}

const TEXTS = ['sid', 'iss', 'aud', 'client_id', 'jti', 'sub', 'hr'] as const;
const NUMBERS = ['sv', 'gen', 'iat', 'exp', 'rnw'] as const;
type Claims = Record<(typeof TEXTS)[number], string> &
  Record<(typeof NUMBERS)[number], number> & { end?: number; cnf: { jkt: string } } & JsonObject;

function hasClaims(claims: JsonObject): claims is Claims {
  const texts = [...TEXTS.map((name) => claims[name]), isObject(claims.cnf) && claims.cnf.jkt];
  const numbers = [...NUMBERS.map((name) => claims[name]), claims.end ?? 0];
  return texts.every((text) => typeof text === 'string') && numbers.every(isUnsigned);
}

/** Returns the account, or undefined unless `subject` is its only accepted spelling. */
export function parseSubject(subject: string): string | undefined {
  const bytes: number[] = [];
  for (const [unit, digits] of subject.matchAll(/%([0-9A-F]{2})|[^]/g)) {
    const byte = digits ? parseInt(digits, 16) : unit.charCodeAt(0);
    if (LITERAL.test(String.fromCharCode(byte)) === Boolean(digits)) return undefined;
    bytes.push(byte);
  }
  return bytes.length > 0 && bytes.length <= ACCOUNT_BYTES_MAX ? decodeLosslessly(Buffer.from(bytes)) : undefined;
}

/** Decodes UTF-8 like Python's `surrogateescape`. */
function decodeLosslessly(bytes: Buffer): string {
  if (isUtf8(bytes)) return bytes.toString();
  let text = '';
  for (let at = 0; at < bytes.length;) {
    const character = [1, 2, 3, 4].map((length) => bytes.subarray(at, at + length)).find((part) => isUtf8(part));
    text += character?.toString() ?? String.fromCharCode(LOW_SURROGATES + bytes.readUInt8(at));
    at += character?.length ?? 1;
  }
  return text;
}
