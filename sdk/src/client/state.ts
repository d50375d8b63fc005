// Derives the public state from the stored record and the leading tab's live state.
import type { LiveState } from '../context.js';
import { base64url, fromBase64url, fromHex, fromUtf8 } from '../encoding/bytes.js';
import { openingPairing } from '../enrollment/pairing.js';
import type { Retrying } from '../errors.js';
import { isBusy } from '../rpc/status.js';
import { toDevice, toRecovery } from '../session/convert.js';
import { type DeviceRecord, type LinkedPhase, phaseId } from '../storage/record.js';
import type { Session, State } from '../types.js';

export function toSession(phase: LinkedPhase, clockAheadMs: number): Session {
  const { account, accountName, id, role, joined, expiresAt, ticket, policyVersion, envelope } = phase;
  return {
    account: fromUtf8(fromHex(account)),
    accountName,
    id,
    role,
    joined,
    expiresAt: expiresAt && expiresAt + clockAheadMs,
    ticket,
    policyVersion,
    envelope: envelope ? fromBase64url(envelope) : undefined,
  };
}

export function toState(record: DeviceRecord, latest: LiveState, retryingCalls: Retrying[]): State {
  const { phase, clockAheadMs } = record;
  // The two arrive separately, so the live state may be of an earlier or later phase.
  const live: LiveState = latest.phaseId === phaseId(record) ? latest : { connection: 'online' };
  const { connection, failure, retrying } = live;
  const busy = [retrying, ...retryingCalls].filter((it) => it && isBusy(it)).at(-1);
  const state: State = { status: phase.kind, connection, failure, busy, devices: [], locked: false, clockAheadMs };
  switch (phase.kind) {
    case 'unlinked':
      return { ...state, failure: phase.failure };
    case 'pairing':
      if (phase.isCancelled) return { ...state, status: 'unlinked' };
      return { ...state, pairing: live.pairing ?? openingPairing(phase) };
    case 'recovering':
      return { ...state, recovery: toRecovery(phase.recovery) };
    case 'linked':
      return {
        ...state,
        session: toSession(phase, clockAheadMs),
        accountName: phase.accountName,
        devices: phase.devices.map((device) => toDevice(device, phase.id, clockAheadMs)),
        locked: phase.locked === true || failure?.reason === 'ACCOUNT_LOCKED',
        linkRequest: live.linkRequest,
        recovery: phase.recovery && toRecovery(phase.recovery),
      };
    case 'signed-out': {
      const { endedAt, expired } = phase.signedOut;
      // The record has the tombstone's reason, which for an expiry is SELF_LOGOUT.
      const reason = expired ? 'SESSION_EXPIRED' : phase.signedOut.reason;
      return { ...state, signedOut: { ...phase.signedOut, reason, endedAt: endedAt && endedAt + clockAheadMs } };
    }
  }
}

/** Compares plain data, so that listeners hear only of real changes. */
export function isSame(a: unknown, b: unknown): boolean {
  const replacer = (_: string, value: unknown) => (value instanceof Uint8Array ? base64url(value) : value);
  return JSON.stringify(a, replacer) === JSON.stringify(b, replacer);
}
