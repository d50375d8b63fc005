// The companion's side of the history transfer.

import { KindredError, type HandoffStatus, type Kindred, type Session, type Stall } from '@kindred/sdk';
import { Stored } from '../stored';
import { decryptChunk, deriveHistoryKey, hex } from './crypto';
import { createOffer, type Offer } from './offer';
import * as relay from './relay';
import { parseChat, type Chat } from './sample';

const CHUNK_WAIT_MS = 5_000;

export interface Inbox {
  session: string;
  chats: Chat[];
  /** Number of chats in the manifest, once the phone has begun. */
  expected?: number;
  stall?: Stall;
  /** Why the last try failed, while it is being retried. */
  error?: string;
  /** How the handoff ended, `not-offered` if the approver agreed on no key, or `joined` if there was no approver. */
  outcome?: HandoffStatus['state'] | 'not-offered' | 'joined';
  failure?: string;
}

const storedOffer = new Stored<Offer>('companion/offer');
export const storedInbox = new Stored<Inbox>('companion/inbox');

/** Publishes this ticket's ECDH key. The private key is stored first, so that it survives a reload. */
export async function publishOffer(kindred: Kindred, ticket: string, signal: AbortSignal): Promise<void> {
  const stored = await storedOffer.get();
  const offer = stored?.ticket === ticket ? stored : await createOffer(kindred, ticket);
  signal.throwIfAborted();
  await storedOffer.update(() => offer);
  await relay.put(relay.offerId(ticket), offer.published, signal);
}

/** Receives the history into `storedInbox`, continuing where an earlier call stopped. */
export async function receiveHistory(kindred: Kindred, signal: AbortSignal): Promise<void> {
  const { session } = kindred.state;
  const inbox = await storedInbox.get();
  if (!session || (inbox?.session === session.id && inbox.outcome)) return;
  const key = await historyKey(session);
  if (!key) return updateInbox(session.id, () => ({ outcome: session.joined ? 'joined' : 'not-offered' }));

  const report = (change: Partial<Inbox>) => {
    if (!signal.aborted) void updateInbox(session.id, () => change);
  };
  const receiving = kindred.handoff.receive({
    signal,
    onProgress: ({ manifest }) => report({ expected: manifest?.chunks }),
    onStall: (stall) => report({ stall }),
    receiveChunk: async (index, status, chunkSignal) => {
      const chat = await download(key, index, status, chunkSignal);
      if (typeof chat === 'string') {
        await kindred.handoff.fail(session.id, chat, { signal });
        // Returning would acknowledge the chunk.
        throw new Error(chat);
      }
      signal.throwIfAborted();
      await updateInbox(session.id, ({ chats }) => ({
        chats: Object.assign([...chats], { [index]: chat }),
        error: undefined,
      }));
    },
  });
  const status = await receiving.catch((error: unknown) => {
    report({ error: error instanceof KindredError ? error.advice : (error as Error).message });
    throw error;
  });
  await updateInbox(session.id, () => ({ outcome: status.state, failure: status.failure, stall: undefined }));
}

/** Takes effect here at once, so that Skip also works while the cluster is down. `finishHistory` reports it. */
export function skipHistory(session: string): Promise<void> {
  return updateInbox(session, () => ({ outcome: 'skipped', stall: undefined }));
}

/** Tells Kindred if this device went on without history, and erases the key, which is no longer needed. */
export async function finishHistory(kindred: Kindred, outcome: Inbox['outcome'], signal: AbortSignal): Promise<void> {
  const offer = await storedOffer.get();
  if (!offer) return;
  if (outcome === 'skipped' || outcome === 'not-offered') await kindred.handoff.skip({ signal });
  await kindred.forgetEnvelope();
  // If this tab was frozen meanwhile, the key may belong to a later link.
  if ((await storedOffer.get())?.ticket === offer.ticket) await storedOffer.clear();
}

export async function eraseHistory(): Promise<void> {
  await Promise.all([storedInbox.clear(), storedOffer.clear()]);
}

async function historyKey({ ticket, envelope }: Session): Promise<CryptoKey | undefined> {
  const offer = await storedOffer.get();
  if (!offer || offer.ticket !== ticket || !envelope) return undefined;
  // Another app, such as `kindred phone`, may put anything in the envelope.
  return deriveHistoryKey(offer.privateKey, envelope, offer.ticket).catch(() => undefined);
}

/** Returns the chat, or why no retry can get it. Rejects if a retry may. */
async function download(key: CryptoKey, index: number, { manifest }: HandoffStatus, signal: AbortSignal) {
  const transfer = manifest?.references[0];
  if (!manifest || !transfer) return 'the manifest does not say where the chats are';
  const chunk = await relay.get(relay.chunkId(hex(transfer), index), CHUNK_WAIT_MS, signal);
  if (!chunk) return `chat ${index + 1} is no longer in the relay`;
  try {
    return parseChat(await decryptChunk(key, { index, count: manifest.chunks }, chunk));
  } catch {
    return `chat ${index + 1} was damaged or changed on the way`;
  }
}

/** The first outcome is final. */
function updateInbox(session: string, change: (inbox: Inbox) => Partial<Inbox>): Promise<void> {
  return storedInbox.update((stored) => {
    const inbox = stored?.session === session ? stored : { session, chats: [] };
    return inbox.outcome ? inbox : { ...inbox, ...change(inbox) };
  });
}
