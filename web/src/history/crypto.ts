// End-to-end encryption of the history: ECDH on P-256, HKDF-SHA-256 and AES-256-GCM.

export type Bytes = Uint8Array<ArrayBuffer>;

/** Length of an uncompressed P-256 point. */
export const PUBLIC_KEY_BYTES = 65;
const IV_BYTES = 12;
const CURVE = { name: 'ECDH', namedCurve: 'P-256' };

export interface AgreementKey {
  privateKey: CryptoKey;
  publicKey: Bytes;
}

/** A chunk's place in its transfer. It is authenticated, so chunks cannot be reordered or the history shortened. */
export interface ChunkPosition {
  index: number;
  count: number;
}

export const utf8 = (text: string): Bytes => new TextEncoder().encode(text);
export const concat = (a: Uint8Array, b: Uint8Array): Bytes => Uint8Array.from([...a, ...b]);
export const hex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');

export async function generateAgreementKey(): Promise<AgreementKey> {
  const { privateKey, publicKey } = await crypto.subtle.generateKey(CURVE, false, ['deriveBits']);
  return { privateKey, publicKey: new Uint8Array(await crypto.subtle.exportKey('raw', publicKey)) };
}

/** The key for one pairing's history. Rejects if `peer` is not a point on the curve. */
export async function deriveHistoryKey(own: CryptoKey, peer: Uint8Array, ticket: string): Promise<CryptoKey> {
  const peerKey = await crypto.subtle.importKey('raw', Uint8Array.from(peer), CURVE, false, []);
  const secret = await crypto.subtle.deriveBits({ name: 'ECDH', public: peerKey }, own, 256);
  return crypto.subtle.deriveKey(
    { name: 'HKDF', hash: 'SHA-256', salt: utf8(ticket), info: utf8('kindred-demo/history/v1') },
    await crypto.subtle.importKey('raw', secret, 'HKDF', false, ['deriveKey']),
    { name: 'AES-GCM', length: 256 },
    false,
    ['encrypt', 'decrypt'],
  );
}

/** Returns a random IV followed by the ciphertext. */
export async function encryptChunk(key: CryptoKey, position: ChunkPosition, plaintext: Bytes): Promise<Bytes> {
  const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
  return concat(iv, new Uint8Array(await crypto.subtle.encrypt(parameters(iv, position), key, plaintext)));
}

/** Rejects if the chunk was changed, or encrypted with another key or for another position. */
export async function decryptChunk(key: CryptoKey, position: ChunkPosition, chunk: Bytes): Promise<Bytes> {
  const iv = chunk.subarray(0, IV_BYTES);
  return new Uint8Array(await crypto.subtle.decrypt(parameters(iv, position), key, chunk.subarray(IV_BYTES)));
}

function parameters(iv: Bytes, { index, count }: ChunkPosition): AesGcmParams {
  return { name: 'AES-GCM', iv, additionalData: utf8(`${index}/${count}`) };
}
