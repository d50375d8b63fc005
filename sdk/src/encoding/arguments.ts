// The signed arguments of each method, in the order of docs/reference/encoding.md.
import type { Algorithm, DeviceDescription } from '../types.js';
import { type ApprovalFields, approvalOperation, type Field } from './canonical.js';

type Id = Uint8Array;

function described({ platform, appVersion, name }: DeviceDescription): Field[] {
  return [platform, appVersion, name];
}

/** Omitted if there is none, so that nodes from before lifetimes verify the same bytes. */
function lifetime(lifetimeMs?: number): Field[] {
  return lifetimeMs ? [lifetimeMs] : [];
}

// A login page imports these two, and so does not carry the whole table.
export function openTicketArguments(
  key: Id,
  device: DeviceDescription,
  location: string,
  codeAccount?: Id,
  lifetimeMs?: number,
): Field[] {
  return [key, ...described(device), location, ...(codeAccount ? ['code', codeAccount] : []), ...lifetime(lifetimeMs)];
}

/** WatchTicket, DenyTicket and CancelTicket. */
export function ticketArguments(ticket: Id): Field[] {
  return [ticket];
}

export const argumentsOf = {
  register: (account: Id, key: Id, device: DeviceDescription): Field[] => [account, key, ...described(device)],
  join: (account: Id, key: Id, device: DeviceDescription, lifetimeMs = 0): Field[] => [
    account,
    key,
    ...described(device),
    lifetimeMs,
  ],
  setLimit: (account: Id, limit: number): Field[] => [account, limit],
  delete: (account: Id): Field[] => [account],
  signOutPrimary: (account: Id, endCompanions: boolean): Field[] => [account, endCompanions],

  openTicket: openTicketArguments,
  ticket: ticketArguments,
  scanReference: (reference: Id): Field[] => [reference],
  scanCode: (letters: string): Field[] => [undefined, letters],
  approveTicket(
    approval: ApprovalFields & { signature: Id },
    algorithm: Algorithm,
    number?: string,
    sessionLifetimeMs?: number,
  ): Field[] {
    const { ticket, account, authEpoch, deviceKeyHash, replaces, approver, envelopeHash, lifetimeMs } = approval;
    const fields = [account, authEpoch, deviceKeyHash, replaces, approver, envelopeHash, lifetimeMs];
    // An ECDSA signature is malleable, so it must not be part of a request's identity.
    const signature = algorithm === 'Ed25519' ? approval.signature : undefined;
    return [
      ticket,
      approvalOperation(approval),
      ...fields,
      signature,
      ...(number ? [number] : []),
      ...lifetime(sessionLifetimeMs),
    ];
  },

  /** Unlink, UnlinkOthers, ResumeHandoffs, SkipHandoff and WatchHandoff. */
  session: (account: Id, session: Id): Field[] => [account, session],
  pin: (account: Id, session: Id, pinned: boolean): Field[] => [account, session, pinned],
  rotateDeviceKey: (account: Id, session: Id, key: Id): Field[] => [account, session, key],
  renewToken: (account: Id, session: Id): Field[] => [account, session, 'kindred-edge'],

  startRecovery: (account: Id, key: Id, device: DeviceDescription, endCompanions: boolean): Field[] => [
    account,
    key,
    ...described(device),
    endCompanions,
  ],
  completeRecovery: (account: Id, key: Id): Field[] => [account, key],
  /** CancelRecovery and ApproveRecovery. */
  cancelRecovery: (account: Id, recovery: Id): Field[] => [account, recovery],

  beginHandoff: (
    account: Id,
    companion: Id,
    { chunks, totalBytes, references }: { chunks: number; totalBytes: bigint; references: Uint8Array[] },
    { firstHeartbeatMs, stallMs, totalMs }: { firstHeartbeatMs: bigint; stallMs: bigint; totalMs: bigint },
  ): Field[] => [account, companion, chunks, totalBytes, firstHeartbeatMs, stallMs, totalMs, ...references],
  /** Heartbeat and AckChunks. */
  handoffProgress: (account: Id, companion: Id, attempt: number, chunks: number): Field[] => [
    account,
    companion,
    attempt,
    chunks,
  ],
  failHandoff: (account: Id, companion: Id, attempt: number, failure: string): Field[] => [
    account,
    companion,
    attempt,
    failure,
  ],
};
