// The companion's half of the key agreement. The QR code carries only the device key, so the companion signs its ECDH
// key with that key and leaves it in the relay. The phone's half returns in the pairing envelope.

import { verify, type Kindred } from '@kindred/sdk';
import { PUBLIC_KEY_BYTES, concat, generateAgreementKey, utf8, type Bytes } from './crypto';

const DOMAIN = 'kindred-demo/ecdh/v1';

export interface Offer {
  ticket: string;
  privateKey: CryptoKey;
  /** The public key followed by the signature. */
  published: Bytes;
}

export async function createOffer(kindred: Pick<Kindred, 'sign'>, ticket: string): Promise<Offer> {
  const { privateKey, publicKey } = await generateAgreementKey();
  const signature = await kindred.sign(DOMAIN, concat(publicKey, utf8(ticket)));
  return { ticket, privateKey, published: concat(publicKey, signature) };
}

/** The offer's ECDH key, if the scanned device signed it for this ticket. */
export async function verifyOffer(published: Bytes, ticket: string, deviceKey: Uint8Array): Promise<Bytes | undefined> {
  const publicKey = published.slice(0, PUBLIC_KEY_BYTES);
  const signature = published.slice(PUBLIC_KEY_BYTES);
  return (await verify(deviceKey, DOMAIN, concat(publicKey, utf8(ticket)), signature)) ? publicKey : undefined;
}
