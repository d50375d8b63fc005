import { invalid, KindredError } from '../errors.js';
import { PASTED_CODE_BYTES_MAX, PASTED_QR_CHARS_MAX } from '../limits.js';
import { equal, fromBase64url, hex, utf8 } from './bytes.js';
import { clean, trim } from './pasted.js';

const QR_PREFIX = /kindred:\/\/link\/1\?/i;
const REFERENCE_BYTES = 34;
const TICKET_BYTES = 16;
const NONCE_BYTES = 24;
const CODE_ALPHABET = 'BCDFGHJKLMNPQRSTVWXZ';
const CODE = new RegExp(`^[${CODE_ALPHABET}]{8}$`, 'i');

/** The contents of a QR code. {@link parseQr} checks only their form, not that the ticket exists. */
export interface Qr {
  /** The 34 bytes that a scan presents to the cluster. They change when the code rotates. */
  reference: Uint8Array;
  /** The id of the pairing, in hexadecimal. */
  ticket: string;
  /** The companion's public key: 32 bytes for Ed25519, or a compressed P-256 point of 33. */
  deviceKey: Uint8Array;
  /** The region that holds the ticket. Empty if the payload names none. */
  region: string;
  /** For the proof of the scan. Absent if the payload has none, or a damaged one. */
  nonce?: Uint8Array;
}

function invalidQr(advice: string): KindredError {
  return new KindredError('INVALID_REQUEST', advice, { metadata: { field: 'qr' } });
}

/** Parses a QR payload, which may be pasted text. Throws INVALID_REQUEST with what is wrong. */
export function parseQr(text: string): Qr {
  if (text.length > PASTED_QR_CHARS_MAX) throw invalid('qr', `at most ${PASTED_QR_CHARS_MAX} characters`);
  // A link in Markdown or HTML holds the payload twice, and its label may be shortened with an ellipsis.
  const queries = clean(text).split(QR_PREFIX).slice(1);
  const isShortened = (query: string) => {
    const end = query.search(/…|\.\.\./);
    return end >= 0 && queries.some((other) => other !== query && other.startsWith(query.slice(0, end)));
  };
  const [first, ...copies] = queries.filter((query) => !isShortened(query)).map(parseQuery);
  if (!first) throw invalidQr('not a Kindred QR code; its text must contain kindred://link/1?');
  if (copies.some((copy) => !equal(copy.reference, first.reference) || !equal(copy.deviceKey, first.deviceKey))) {
    throw invalidQr('the text holds different QR codes; copy only one');
  }
  return first;
}

function parseQuery(query: string): Qr {
  const values = (name: string) =>
    Array.from(query.matchAll(new RegExp(`(?:^|&)${name}=([\\w.-]*)`, 'g')), (match) => match[1] ?? '');
  // A redirector's own parameters follow the payload and may reuse a name, but not with a value of this size.
  const only = (name: string, what: string, fits: (bytes: Uint8Array) => boolean) => {
    const decoded = values(name).map(fromBase64url);
    const [found, repeated] = decoded.filter((bytes) => bytes && fits(bytes));
    if (found && !repeated) return found;
    throw invalidQr(`the QR code's ${what} (${name}) is missing or damaged; copy the text again`);
  };
  const reference = only('r', 'reference', (bytes) => bytes.length === REFERENCE_BYTES);
  const deviceKey = only('k', 'device key', (key) => key.length === 32 || isCompressedPoint(key));
  const qr = { reference, ticket: hex(reference.subarray(0, TICKET_BYTES)), deviceKey, region: values('g')[0] ?? '' };
  const nonce = values('n')
    .map(fromBase64url)
    .find((bytes) => bytes?.length === NONCE_BYTES);
  return nonce ? { ...qr, nonce } : qr;
}

function isCompressedPoint(key: Uint8Array): boolean {
  return key.length === 33 && (key[0] === 2 || key[0] === 3);
}

/** Returns the eight upper-case letters of a typed code, which may be pasted text. Throws INVALID_REQUEST. */
export function parseCode(text: string): string {
  const letters = utf8(text).length <= PASTED_CODE_BYTES_MAX ? trim(clean(text), '_').replaceAll('-', '') : '';
  if (!CODE.test(letters)) throw invalid('code', `eight letters of ${CODE_ALPHABET}`);
  return letters.toUpperCase();
}

/** Parses whichever of the two the text is. */
export function parseScanInput(text: string): Qr | string {
  if (typeof text !== 'string') throw invalid('text', 'a QR payload or a typed code');
  const isLink = text.length > PASTED_CODE_BYTES_MAX || /[/=]/.test(clean(text));
  return isLink ? parseQr(text) : parseCode(text);
}
