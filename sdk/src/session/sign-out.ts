// The only place where the SDK discards credentials that no new session replaces, unless the user asks for it.
import type { Context } from '../context.js';
import { fromHex, fromUtf8, hex } from '../encoding/bytes.js';
import { printable } from '../encoding/printable.js';
import * as pb from '../gen/kindred/session/v1/model_pb.js';
import { type LinkedPhase, NEW_RECORD, type Phase } from '../storage/record.js';
import type { EndReason, SignedOut } from '../types.js';
import { toStoredDevice } from './stored-device.js';

/**
 * Signs out if the tombstone names this device's session, and returns whether it did. `added` are the sessions of the
 * same change, which may include the actor.
 */
export async function applyTombstone(ctx: Context, tombstone?: pb.Tombstone, added: pb.SessionRecord[] = []) {
  const ended = tombstone?.session && hex(tombstone.session.session);
  let isOwn = false;
  await ctx.store.update((record) => {
    const { cluster, clockAheadMs } = record;
    const lost = record.phase.kind === 'unlinked' ? record.lost : undefined;
    const { phase } = lost ?? record;
    if (!tombstone || phase.kind !== 'linked' || phase.id !== ended) return record;
    isOwn = true;
    const signedOut = explain(tombstone, { ...phase, devices: [...phase.devices, ...added.map(toStoredDevice)] });
    const { homeRegion, signOutEndsCompanions } = phase;
    const next: Phase = { kind: 'signed-out', signedOut, homeRegion, signOutEndsCompanions };
    // Beside a lost session, the record's key is a later one. It may have a session whose reply did not arrive.
    return lost ? { ...record, lost: undefined, phase: next } : { ...NEW_RECORD, cluster, clockAheadMs, phase: next };
  });
  if (isOwn) await ctx.store.discardToken();
  return isOwn;
}

/** Why this device was signed out, if it is. */
export function endReason({ store }: Context): EndReason | undefined {
  const { phase } = store.record.value;
  return phase.kind === 'signed-out' ? phase.signedOut.reason : undefined;
}

function explain(tombstone: pb.Tombstone, phase: LinkedPhase): SignedOut {
  const reason = (pb.EndReason[tombstone.reason] ?? 'END_REASON_UNSPECIFIED') as EndReason;
  const by = actorOf(tombstone, phase);
  return {
    account: fromUtf8(fromHex(phase.account)),
    accountName: phase.accountName,
    reason,
    expired: tombstone.expired || undefined,
    appReason: tombstone.appReason || undefined,
    endedAt: Number(tombstone.wallMs) || undefined,
    by,
    message: describe(tombstone.expired ? 'SESSION_EXPIRED' : reason, by.name),
  };
}

function actorOf({ actor, expired }: pb.Tombstone, phase: LinkedPhase): SignedOut['by'] {
  if (actor.case === 'actorOperator') return { kind: 'operator', name: printable(actor.value) };
  // The wire attributes an expiry to the session itself.
  if (actor.case !== 'actorSession' || expired) return { kind: 'server' };
  const id = hex(actor.value);
  const name = phase.devices.find((device) => device.id === id)?.name || undefined;
  return { kind: id === phase.id ? 'self' : 'device', id, name };
}

function describe(reason: EndReason, name?: string): string {
  const from = (fallback: string) => (name ? `“${name}”` : fallback);
  const messages: Record<EndReason, string> = {
    USER_UNLINKED_FROM_PRIMARY: `This device was unlinked from ${from('your primary device')}.`,
    USER_UNLINKED_FROM_SIBLING: `This device was unlinked from ${from('another of your devices')}.`,
    SELF_LOGOUT: 'You signed out on this device.',
    SESSION_EXPIRED: 'This device was signed out because its session expired.',
    LOGOUT_OTHERS: `All other devices were signed out by ${from('the owner or the service')}.`,
    REPLACED_BY_LINK: `This device was replaced by a new one, approved on ${from('another of your devices')}.`,
    PRIMARY_REPLACED: "The account's primary device was replaced.",
    COMPANION_IDLE: 'This device was signed out because it had not been used for a long time.',
    ADMIN_REVOKED: 'The service signed this device out.',
    ACCOUNT_DELETED: 'The account was deleted.',
    CREDENTIAL_COMPROMISED: 'This device, or the one that approved it, was reported as compromised.',
    END_REASON_UNSPECIFIED: 'This device was signed out.',
  };
  return messages[reason];
}
