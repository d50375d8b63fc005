// The phone's side of the history transfer.

import type { HandoffStatus, Kindred, ScannedRequest } from '@kindred/sdk';
import { Stored } from '../stored';
import { sleep } from '../tasks';
import { deriveHistoryKey, encryptChunk, generateAgreementKey, hex, type Bytes } from './crypto';
import { verifyOffer } from './offer';
import * as relay from './relay';
import { SAMPLE_CHUNKS } from './sample';

/** Much shorter than the defaults, so that closing the phone page shows within seconds. */
const TIMEOUTS = { firstHeartbeatMs: 6_000, stallMs: 6_000 };
/** The sample is tiny. Without a pause there would be no progress to see. */
const CHUNK_INTERVAL_MS = 400;
const OFFER_WAIT_MS = 4_000;
/** Transfers that the phone remembers: the largest companion limit. The oldest is dropped. */
const TRANSFERS_MAX = 64;

export interface Transfer {
  ticket: string;
  /** The companion's device key in hexadecimal. Unlike its session id, it is known before the approval. */
  deviceKey: string;
  envelope: Bytes;
  /** Names the chunks in the relay. */
  reference: Bytes;
  /** Erased when the handoff ends. */
  key?: CryptoKey;
  status?: HandoffStatus;
}

export const storedTransfers = new Stored<Transfer[]>('phone/transfers');

/**
 * Agrees on a key with the scanned device and returns the envelope for the approval, or nothing if that device has not
 * signed an offer. The transfer is stored before the approval, so that it starts even if the page closes in between.
 */
export async function prepareTransfer({ ticket, deviceKey }: ScannedRequest): Promise<Bytes | undefined> {
  const earlier = (await storedTransfers.get())?.find((transfer) => transfer.ticket === ticket);
  if (earlier) return earlier.envelope;
  const offer = await relay.get(relay.offerId(ticket), OFFER_WAIT_MS);
  const peer = offer && (await verifyOffer(offer, ticket, deviceKey));
  if (!peer) return undefined;

  const own = await generateAgreementKey();
  const transfer: Transfer = {
    ticket,
    deviceKey: hex(deviceKey),
    envelope: own.publicKey,
    reference: crypto.getRandomValues(new Uint8Array(16)),
    key: await deriveHistoryKey(own.privateKey, peer, ticket),
  };
  await storedTransfers.update((all = []) =>
    [...all.filter((other) => other.deviceKey !== transfer.deviceKey), transfer].slice(-TRANSFERS_MAX),
  );
  return transfer.envelope;
}

/** Sends the sample to the session `companion`, continuing where an earlier call stopped. */
export async function sendHistory(kindred: Kindred, ticket: string, companion: string, signal: AbortSignal) {
  const transfer = (await storedTransfers.get())?.find((transfer) => transfer.ticket === ticket);
  if (!transfer?.key) return;
  const { key, reference } = transfer;
  const update = (change: Partial<Transfer>) =>
    storedTransfers.update((all) => all?.map((one) => (one.ticket === ticket ? { ...one, ...change } : one)));

  // `send` would begin a new attempt after a failed or expired one, but the companion has stopped listening.
  const earlier = transfer.status && (await currentStatus(kindred, companion, signal));
  if (earlier?.state === 'failed' || earlier?.state === 'expired') return update({ status: earlier, key: undefined });

  const count = SAMPLE_CHUNKS.length;
  const totalBytes = SAMPLE_CHUNKS.reduce((sum, chunk) => sum + chunk.length, 0);
  let due: number | undefined;
  const status = await kindred.handoff.send(companion, {
    signal,
    manifest: { chunks: count, totalBytes, references: [reference] },
    timeouts: TIMEOUTS,
    onProgress: (status) => void update({ status }),
    sendChunk: async (index, _, chunkSignal) => {
      const plaintext = SAMPLE_CHUNKS[index];
      if (!plaintext) throw new RangeError(`the sample has no chunk ${index}`);
      // A background tab's timers fire once a second at most. A schedule lets it catch up, unlike a fixed pause.
      due = (due ?? performance.now()) + CHUNK_INTERVAL_MS;
      if (due > performance.now()) await sleep(due - performance.now(), chunkSignal);
      const chunk = await encryptChunk(key, { index, count }, plaintext);
      await relay.put(relay.chunkId(hex(reference), index), chunk, chunkSignal);
    },
  });
  await update({ status, key: undefined });
}

async function currentStatus(kindred: Kindred, companion: string, signal: AbortSignal) {
  for await (const status of kindred.handoff.watch(companion, { signal })) {
    if (status.state !== 'unknown') return status;
  }
}
