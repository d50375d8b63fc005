// Generates tests/vectors/token-checks.json, which the Rust client and the Python package also run. The expected
// verdicts are written out from the Rust client's rules, so this file imports nothing from src/.
import { createHash, createHmac } from 'node:crypto';
import { ed25519 } from '@noble/curves/ed25519.js';
import { p256 } from '@noble/curves/nist.js';

const ISSUER = 'https://sessions.example';
const INBOX = 'https://chat.example/inbox';
const NOW_S = 1_800_000_000;
const NOW_MS = NOW_S * 1_000;
const [HOUR_S, DAY_S] = [3_600, 86_400];
const [HOUR_MS, DAY_MS] = [HOUR_S * 1_000, DAY_S * 1_000];

type Fields = Record<string, unknown>;

const sha256 = (text: string) => createHash('sha256').update(text).digest();
const base64url = (bytes: Uint8Array | string) => Buffer.from(bytes).toString('base64url');
const sessionId = (name: string) => sha256(name).toString('hex').slice(0, 32);
const [LIVE, REVOKED, SUSPENDED, BOTH, ROTATED] = ['live', 'revoked', 'suspended', 'both', 'rotated'].map(sessionId);
const NONCE_SECRET = sha256('nonce secret');

interface Key {
  alg: string;
  /** In the order of RFC 7638. */
  jwk: Record<string, string>;
  sign(input: Uint8Array): Uint8Array;
}

function ed25519Key(name: string): Key {
  const jwk = { crv: 'Ed25519', kty: 'OKP', x: base64url(ed25519.getPublicKey(sha256(name))) };
  return { alg: 'EdDSA', jwk, sign: (input) => ed25519.sign(input, sha256(name)) };
}

/** Signs as in RFC 6979, because Node's own ECDSA is not deterministic. */
function p256Key(name: string, format: 'compact' | 'der' = 'compact'): Key {
  const point = p256.getPublicKey(sha256(name), false);
  const jwk = { crv: 'P-256', kty: 'EC', x: base64url(point.slice(1, 33)), y: base64url(point.slice(33)) };
  return { alg: 'ES256', jwk, sign: (input) => p256.sign(input, sha256(name), { format }) };
}

const [EU, US, RETIRED, PHONE, THIEF] = ['eu', 'us', 'retired', 'phone', 'thief'].map(ed25519Key);
const LAPTOP = p256Key('laptop');
const thumbprint = (key: Key) => base64url(sha256(JSON.stringify(key.jwk)));
const kid = (region: string, key: Key) => `${region}.${thumbprint(key).slice(0, 16)}`;

function jwt(header: Fields, claims: Fields, key: Key): string {
  const input = [header, claims].map((part) => base64url(JSON.stringify(part))).join('.');
  return `${input}.${base64url(key.sign(Buffer.from(input)))}`;
}

function nonce(ageMs: number, secret = NONCE_SECRET): string {
  const key = createHash('sha512').update('kindred dpop nonce key').update(secret).digest();
  const body = Buffer.from('replica1--------');
  body.writeBigInt64BE(BigInt(NOW_MS - ageMs), 8);
  return base64url(Buffer.concat([body, createHmac('sha256', key).update(body).digest().subarray(0, 16)]));
}

/** How a request differs from a valid one. A field that is set to undefined is left out of its JWT. */
interface Change {
  device?: Key;
  tokenHeader?: Fields;
  token?: Fields;
  tokenSigner?: Key;
  editToken?: (token: string) => string;
  prover?: Key;
  proofHeader?: Fields;
  proof?: Fields;
  dpop?: (proof: string) => string[];
  authorization?: (token: string) => string | null;
  /** The bytes that `sub` stands for. */
  account?: Buffer;
  method?: string;
  url?: string;
  syncAgeMs?: number;
  requireDpop?: boolean;
  enforceLocks?: boolean;
  times?: number;
}

export function build(name: string, expected: string, change: Change) {
  const { device = PHONE, prover = device, method = 'GET', url = INBOX, editToken = String } = change;
  const { authorization = (token) => `DPoP ${token}`, dpop = (proof) => [proof] } = change;
  const claims = {
    ...{ sid: LIVE, iss: ISSUER, aud: 'kindred-edge', client_id: 'web', jti: base64url(sha256(name).subarray(16)) },
    ...{ sub: 'ann', hr: 'eu', sv: 2, gen: 1, iat: NOW_S - 60, exp: NOW_S - 60 + DAY_S, rnw: NOW_S + 540 },
    ...{ cnf: { jkt: thumbprint(device) }, device_role: 'companion', ...change.token },
  };
  const header = { alg: 'EdDSA', typ: 'at+jwt', kid: kid('eu', EU), ...change.tokenHeader };
  const token = editToken(jwt(header, claims, change.tokenSigner ?? EU));
  const proof = jwt(
    { typ: 'dpop+jwt', alg: prover.alg, jwk: prover.jwk, ...change.proofHeader },
    { jti: 'a', htm: method, htu: url, iat: NOW_S, ath: base64url(sha256(token)), nonce: nonce(0), ...change.proof },
    prover,
  );
  const [verdict, reason = ''] = expected.split(' ');
  const role = ['primary', 'companion'].find((known) => known === claims.device_role);
  const session = { account_hex: (change.account ?? Buffer.from('ann')).toString('hex'), session: claims.sid, role };
  return {
    ...{ name, sync_age_ms: change.syncAgeMs ?? 0, require_dpop: change.requireDpop ?? true, method, url },
    ...(change.enforceLocks === false && { enforce_locks: false }),
    ...{ authorization: authorization(token), dpop: dpop(proof), times: change.times ?? 1, verdict, reason },
    ...(verdict === 'VALID' && session),
  };
}

const account = (sub: string, bytes: string | number[]): Change => ({ token: { sub }, account: Buffer.from(bytes) });
const withEpoch = (sub: string, ae?: number): Change => ({ token: { sub, ae }, account: Buffer.from(sub) });
const expired = (agoS: number, syncAgeMs = 0): Change => ({ token: { exp: NOW_S - agoS }, syncAgeMs });
const bearer: Change = { authorization: (token) => `Bearer ${token}`, dpop: () => [], requireDpop: false };
const retired: Change = { tokenHeader: { kid: kid('eu', RETIRED) }, tokenSigner: RETIRED };
const unsigned = (text: string) => text.replace(/[^.]*$/, '');
/** Sets a bit that the last character of a signature does not use. Lenient decoders return the same bytes. */
const withSpareBit = (text: string) => text.slice(0, -1) + String.fromCharCode(text.charCodeAt(text.length - 1) + 1);

const CASES: Record<string, Record<string, Change>> = {
  VALID: {
    'Ed25519 companion': {},
    'P-256 companion': { device: LAPTOP },
    'Ed25519 primary': { token: { device_role: 'primary' } },
    'P-256 primary': { device: LAPTOP, token: { device_role: 'primary' } },
    'no role': { token: { device_role: undefined } },
    'unknown role': { token: { device_role: 'guest' } },
    'unknown claims': { token: { status: { status_list: { idx: 1, uri: `${ISSUER}/statuslists/1` } }, new: [1] } },
    'second region': { tokenHeader: { kid: kid('us.east', US) }, token: { hr: 'us.east' }, tokenSigner: US },
    'account with a bar': account('auth0%7C64f1', 'auth0|64f1'),
    'account with literal punctuation': account("a+b@c.d!$&'()*,;=~_-", "a+b@c.d!$&'()*,;=~_-"),
    'account with a percent sign': account('%257C', '%7C'),
    'account in UTF-8': account('zo%C3%AB%F0%9F%90%88', 'zoë🐈'),
    'account with a byte order mark': account('%EF%BB%BFann', '\ufeffann'),
    'account that is not UTF-8': account('%FF%00a%C3%AB%C3', [0xff, 0, 0x61, 0xc3, 0xab, 0xc3]),
    'account with an encoded surrogate': account('%ED%B3%BF', [0xed, 0xb3, 0xbf]),
    'account of 64 bytes': account('%7C'.repeat(64), '|'.repeat(64)),
    'token issued in the future': { token: { iat: NOW_S + HOUR_S } },
    'expired within the leeway': expired(59),
    'expired after the last sync': expired(HOUR_S, 2 * HOUR_MS),
    'last millisecond of the fail-static period': expired(HOUR_S, DAY_MS - 1),
    'last second of a lifetime': { token: { end: NOW_S + 1 } },
    'lifetime that ends after 2106': { token: { end: 2 ** 32 + 1 } },
    'key at its floor': { token: { sid: ROTATED, gen: 2 } },
    'key above its floor': { token: { sid: ROTATED, gen: 3 } },
    'epoch at the floor of a lock': withEpoch('locked', 2),
    'epoch above the floor of a restore': withEpoch('restored', 3),
    'lock that is not enforced': { ...withEpoch('locked', 1), enforceLocks: false },
    'bearer token where allowed': bearer,
    'bearer token twice': { ...bearer, times: 2 },
    'bearer token beside an unreadable proof': { ...bearer, dpop: () => ['x'] },
    'proof where not required': { requireDpop: false },
    'scheme in lower case, with two spaces': { authorization: (token) => `dpop  ${token}` },
    'proof with alg Ed25519': { proofHeader: { alg: 'Ed25519' } },
    'proof with a full media type': { proofHeader: { typ: 'application/DPoP+JWT' } },
    'proof with more jwk members': { proofHeader: { jwk: { kid: 'k', alg: 'x', key_ops: [], ...PHONE.jwk } } },
    'proof from a wrong clock': { proof: { iat: 0.5 } },
    'proof with a jti of 256 bytes': { proof: { jti: 'é'.repeat(128) } },
    POST: { method: 'POST' },
    'query and fragment': { url: `${INBOX}?page=2`, proof: { htu: `${INBOX}?page=3#top` } },
    'htu in another spelling': { proof: { htu: 'HTTPS://Chat.Example:443/a/../%69nbox' } },
    'htu without a path': { url: 'https://chat.example/', proof: { htu: 'https://chat.example' } },
    'htu with other escapes': { url: `${INBOX}/%c3%ab%7c`, proof: { htu: `${INBOX}/ë|` } },
    'delimiters that a proxy has decoded': { url: `${INBOX}/a@b+c:d`, proof: { htu: `${INBOX}/a%40b%2Bc%3Ad` } },
    'IPv6 host and port': { url: 'http://[::1]:8080/inbox' },
    'nonce at the end of its life': { proof: { nonce: nonce(300_000) } },
    'nonce from a clock that is 5 s ahead': { proof: { nonce: nonce(-5_000) } },
  },
  'SIGNED_OUT ADMIN_REVOKED': {
    revoked: { token: { sid: REVOKED } },
    'revoked and expired': { token: { sid: REVOKED, exp: NOW_S - HOUR_S } },
    'revoked, after the fail-static period': { token: { sid: REVOKED }, syncAgeMs: DAY_MS },
    'revoked, after its lifetime': { token: { sid: REVOKED, end: NOW_S } },
    'revoked in a locked account': { token: { sid: REVOKED, sub: 'locked' } },
    'revoked bearer token': { ...bearer, token: { sid: REVOKED } },
    'revoked, with the same proof twice': { token: { sid: REVOKED }, times: 2 },
  },
  'SIGNED_OUT SELF_LOGOUT': { 'revoked and suspended': { token: { sid: BOTH } } },
  SUSPENDED: {
    suspended: { token: { sid: SUSPENDED } },
    'suspended and expired': { token: { sid: SUSPENDED, exp: NOW_S - HOUR_S } },
    'suspended, after the fail-static period': { token: { sid: SUSPENDED }, syncAgeMs: DAY_MS },
  },
  UNDETERMINED: {
    'end of the fail-static period': { syncAgeMs: DAY_MS },
    'expired, after the fail-static period': expired(2 * DAY_S, DAY_MS),
    'replaced key, after the fail-static period': { token: { sid: ROTATED }, syncAgeMs: DAY_MS },
    'locked, after the fail-static period': { ...withEpoch('locked', 1), syncAgeMs: DAY_MS },
    'unknown key without recent contact': { ...retired, syncAgeMs: 30_001 },
  },
  'STALE TOKEN_EXPIRED': {
    'expired at the end of the leeway': expired(60),
    'expired before the last sync': expired(3 * HOUR_S, 2 * HOUR_MS),
    'end of a lifetime, which has no leeway': { token: { end: NOW_S } },
    'lifetime that ended after the last sync': { token: { end: NOW_S - HOUR_S }, syncAgeMs: 2 * HOUR_MS },
    'ended lifetime, after the fail-static period': { token: { end: NOW_S }, syncAgeMs: DAY_MS },
    'ended lifetime and a replaced key': { token: { sid: ROTATED, end: NOW_S } },
  },
  'STALE TOKEN_ROTATED': {
    'replaced key': { token: { sid: ROTATED } },
    'replaced key and an expired token': { token: { sid: ROTATED, exp: NOW_S - HOUR_S } },
    'replaced key in a bearer token': { ...bearer, token: { sid: ROTATED } },
    'replaced key in a locked account': { token: { sid: ROTATED, sub: 'locked' } },
  },
  'STALE TOKEN_EPOCH': {
    'epoch below the floor of a lock': withEpoch('locked', 1),
    'epoch below the floor of a restore': withEpoch('restored', 1),
    'no epoch in an account with a floor': withEpoch('locked'),
    'floor of an account with an escape': withEpoch('auth0%7Clocked', 1),
    'restore where locks are not enforced': { ...withEpoch('restored', 1), enforceLocks: false },
  },
  'STALE TOKEN_KEY': {
    'unknown key': retired,
    'unknown key, 30 s after the last contact': { ...retired, syncAgeMs: 30_000 },
    'unknown key and a revoked session': { ...retired, token: { sid: REVOKED } },
  },
  'MALFORMED TOKEN_UNREADABLE': {
    'not a JWT': { editToken: () => 'none' },
    'token too long': { token: { padding: 'x'.repeat(1_200) } },
    'token with four parts': { editToken: (token) => `e30.${token}` },
    'token with padding': { editToken: (token) => `${token}==` },
    'token with a spare bit set': { editToken: withSpareBit },
    'token with alg none': { tokenHeader: { alg: 'none' }, editToken: unsigned },
    'token with alg HS256': { tokenHeader: { alg: 'HS256' } },
    'token with alg Ed25519': { tokenHeader: { alg: 'Ed25519' } },
    'token with typ JWT': { tokenHeader: { typ: 'JWT' } },
    'status list as a token': { tokenHeader: { typ: 'statuslist+jwt' } },
    'token with crit': { tokenHeader: { crit: ['exp'] } },
    'token with its own jwk': { tokenHeader: { jwk: THIEF.jwk }, tokenSigner: THIEF },
    'token without kid': { tokenHeader: { kid: undefined } },
    'token without exp': { token: { exp: undefined } },
    'token with exp as a string': { token: { exp: `${NOW_S + DAY_S}` } },
    'token with end as a string': { token: { end: `${NOW_S + DAY_S}` } },
    'token with a negative end': { token: { end: -1 } },
    'token with a negative sv': { token: { sv: -1 } },
    'token without cnf': { token: { cnf: undefined } },
    'token with a short jti': { token: { jti: 'AAAA' } },
    'audience in an array': { token: { aud: ['kindred-edge'] } },
    'session in upper case': { token: { sid: REVOKED.toUpperCase() } },
    'account with an escape in lower case': { token: { sub: 'auth0%7c64f1' } },
    'account with a needless escape': { token: { sub: '%61nn' } },
    'account without its escape': { token: { sub: 'auth0|64f1' } },
    'empty account': { token: { sub: '' } },
    'account of 65 bytes': { token: { sub: 'a'.repeat(65) } },
  },
  'MALFORMED TOKEN_SIGNATURE': {
    'forged token': { tokenSigner: THIEF },
    'forged token of a revoked session': { tokenSigner: THIEF, token: { sid: REVOKED } },
  },
  'MALFORMED TOKEN_ISSUER': { 'wrong issuer': { token: { iss: 'https://other.example' } } },
  'MALFORMED TOKEN_AUDIENCE': {
    'audience for JWT filters': { token: { aud: 'kindred-jwt-only' } },
    'unknown audience': { token: { aud: 'billing' } },
  },
  'MALFORMED TOKEN_REGION': { 'wrong region': { token: { hr: 'us.east' } } },
  'MALFORMED TOKEN_HOLDER': {
    'proof by another key': { prover: THIEF },
    'proof by another type of key': { prover: LAPTOP },
    'proof by another key for a revoked session': { prover: THIEF, token: { sid: REVOKED } },
  },
  NO_TOKEN: {
    'no Authorization header': { authorization: () => null },
    'another scheme': { authorization: (token) => `Basic ${token}` },
    'scheme without a token': { authorization: () => 'DPoP' },
    'token without a scheme': { authorization: (token) => token },
  },
  'PROOF_INVALID DPOP_REQUIRED': {
    'bearer token where DPoP is required': { ...bearer, requireDpop: true },
    'bearer token beside a valid proof': { authorization: bearer.authorization },
  },
  'PROOF_INVALID DPOP_MISSING': {
    'no proof': { dpop: () => [] },
    'no proof where none is required': { dpop: () => [], requireDpop: false },
    'no proof for a revoked session': { dpop: () => [], token: { sid: REVOKED } },
  },
  'PROOF_INVALID DPOP_REPEATED': {
    'two proofs': { dpop: (proof) => [proof, proof] },
    'two proofs in one header': { dpop: (proof) => [`${proof}, ${proof}`] },
  },
  'PROOF_INVALID DPOP_MALFORMED': {
    'proof that is not a JWT': { dpop: () => ['none'] },
    'proof with an array as its header': { dpop: (proof) => [proof.replace(/^[^.]*/, base64url('[]'))] },
    'proof too long': { proof: { padding: 'x'.repeat(6_000) } },
    'proof with typ JWT': { proofHeader: { typ: 'JWT' } },
    'proof with crit': { proofHeader: { crit: ['exp'] } },
    'proof without jwk': { proofHeader: { jwk: undefined } },
    'proof with a private key': { proofHeader: { jwk: { ...PHONE.jwk, d: base64url(sha256('phone')) } } },
    'proof with alg none': { proofHeader: { alg: 'none' }, dpop: (proof) => [unsigned(proof)] },
    'proof with the alg of another key type': { proofHeader: { alg: 'ES256' } },
    'proof with a short coordinate': { proofHeader: { jwk: { ...PHONE.jwk, x: 'AAAA' } } },
    'proof with a point off the curve': { device: LAPTOP, proofHeader: { jwk: { ...LAPTOP.jwk, y: LAPTOP.jwk.x } } },
    'proof without jti': { proof: { jti: undefined } },
    'proof with an empty jti': { proof: { jti: '' } },
    'proof with a jti of 258 bytes': { proof: { jti: 'é'.repeat(129) } },
    'proof without htm': { proof: { htm: undefined } },
    'proof without htu': { proof: { htu: undefined } },
    'proof without iat': { proof: { iat: undefined } },
    'proof with iat as a boolean': { proof: { iat: true } },
  },
  'PROOF_INVALID DPOP_SIGNATURE': {
    'forged Ed25519 proof': { prover: { ...PHONE, sign: THIEF.sign } },
    'forged P-256 proof': { device: { ...LAPTOP, sign: p256Key('thief').sign } },
    'proof with a DER signature': { device: p256Key('laptop', 'der') },
    'proof without a signature': { dpop: (proof) => [unsigned(proof)] },
    'proof with a spare bit set': { dpop: (proof) => [withSpareBit(proof)] },
  },
  'PROOF_INVALID DPOP_METHOD': {
    'another method': { method: 'DELETE', proof: { htm: 'GET' } },
    'method in lower case': { proof: { htm: 'get' } },
  },
  'PROOF_INVALID DPOP_URL': {
    'another path': { proof: { htu: `${INBOX}/` } },
    'another host': { proof: { htu: 'https://other.example/inbox' } },
    'another port': { proof: { htu: 'https://chat.example:8443/inbox' } },
    'another URL scheme': { proof: { htu: 'http://chat.example/inbox' } },
    'escaped slash': { url: `${INBOX}/1`, proof: { htu: `${INBOX}%2F1` } },
    'htu with a quote and a line break': { proof: { htu: `${INBOX}"\\\r\né` } },
    'htu with a user': { proof: { htu: 'https://ann@chat.example/inbox' } },
    'relative htu': { proof: { htu: '/inbox' } },
  },
  'PROOF_INVALID DPOP_TOKEN_HASH': {
    'proof without ath': { proof: { ath: undefined } },
    'proof for another token': { proof: { ath: base64url(sha256('another')) } },
  },
  'PROOF_INVALID DPOP_NONCE_MISSING': {
    'no nonce': { proof: { nonce: undefined } },
    'nonce as a number': { proof: { nonce: 1 } },
  },
  'PROOF_INVALID DPOP_NONCE_STALE': {
    'expired nonce': { proof: { nonce: nonce(300_001) } },
    'nonce from the future': { proof: { nonce: nonce(-5_001) } },
  },
  'PROOF_INVALID DPOP_NONCE_UNKNOWN': {
    'nonce under another key': { proof: { nonce: nonce(0, sha256('another')) } },
    'truncated nonce': { proof: { nonce: nonce(0).slice(0, 32) } },
    'empty nonce': { proof: { nonce: '' } },
  },
  'PROOF_INVALID DPOP_REPLAYED': {
    'replayed Ed25519 proof': { times: 2 },
    'replayed P-256 proof': { device: LAPTOP, times: 2 },
  },
};

export const vectors = {
  issuer: ISSUER,
  keys: Object.entries({ eu: EU, 'us.east': US }).map(([region, key]) => {
    return { ...key.jwk, kid: kid(region, key), use: 'sig', alg: 'EdDSA' };
  }),
  now_ms: NOW_MS,
  nonce_key: NONCE_SECRET.toString('hex'),
  revoked: [
    { id: REVOKED, reason: 'ADMIN_REVOKED' },
    { id: BOTH, reason: 'SELF_LOGOUT' },
  ],
  suspended: [SUSPENDED, BOTH],
  // A floor that arrives after a higher one changes nothing.
  key_floors: [2, 1].map((key_generation) => ({ id: ROTATED, key_generation })),
  token_floors: [2, 1].flatMap((auth_epoch) => [
    { sub: 'locked', auth_epoch, lock: true },
    { sub: 'auth0%7Clocked', auth_epoch, lock: true },
    { sub: 'restored', auth_epoch, lock: false },
  ]),
  cases: Object.entries(CASES).flatMap(([expected, changes]) =>
    Object.entries(changes).map(([name, change]) => build(name, expected, change)),
  ),
};

/** The file's text, with one case on each line. */
export function vectorsFile(): string {
  const { cases, ...settings } = vectors;
  const lines = cases.map((each) => JSON.stringify(each)).join(',\n');
  return `${JSON.stringify(settings).slice(0, -1)},"cases":[\n${lines}\n]}\n`;
}
