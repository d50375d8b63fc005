import { hex } from '../encoding/bytes.js';
import * as pb from '../gen/kindred/handoff/v1/handoff_pb.js';
import { required } from '../rpc/status.js';

export type HandoffState = 'unknown' | 'not-started' | 'transferring' | 'completed' | 'skipped' | 'failed' | 'expired';
export type HandoffParty = 'source' | 'companion' | 'server';

export interface Manifest {
  /** 1 to 65,536. */
  chunks: number;
  /** Informational. */
  totalBytes: number;
  /** Tell the companion where to fetch the chunks; at most 256, of at most 16 KiB in all. */
  references: Uint8Array[];
}

export interface Stall {
  /** The party that has to act. */
  owner: HandoffParty;
  nextStep: 'open-source-device' | 'open-companion-device' | 'wait-for-server';
  /** The next step for the user, one line of English. */
  advice: string;
  silentMs: number;
}

export interface HandoffStatus {
  companion: string;
  /** Before the handoff begins, the session that approved the link. */
  source: string;
  attempt: number;
  /** `unknown` only while the server has been unavailable since the watch began. */
  state: HandoffState;
  /** Has no chunks before the handoff begins. */
  manifest: Manifest;
  chunksSent: number;
  chunksAcked: number;
  stall?: Stall;
  failedBy?: HandoffParty;
  /** The failing side's explanation. Untrusted text. */
  failure?: string;
  heartbeatEveryMs: number;
}

// Indexed by the protobuf enums' numbers.
const STATES: HandoffState[] = ['unknown', 'not-started', 'transferring', 'completed', 'skipped', 'failed', 'expired'];
const PARTIES = [undefined, 'source', 'companion', 'server'] as const;
const NEXT_STEPS = [undefined, 'open-source-device', 'open-companion-device', 'wait-for-server'] as const;

export function toStatus(reply: pb.HandoffStatus | undefined): HandoffStatus {
  const status = required(reply, 'status');
  const { manifest, stall } = status;
  return {
    companion: hex(status.companion),
    source: hex(status.source),
    attempt: Number(status.attempt),
    state: STATES[status.state] ?? 'unknown',
    manifest: {
      chunks: manifest?.chunks ?? 0,
      totalBytes: Number(manifest?.totalBytes ?? 0),
      references: manifest?.references.map((reference) => new Uint8Array(reference)) ?? [],
    },
    chunksSent: status.chunksSent,
    chunksAcked: status.chunksAcked,
    stall: stall && {
      owner: PARTIES[stall.owner] ?? 'server',
      nextStep: NEXT_STEPS[stall.nextStep] ?? 'wait-for-server',
      advice: stall.advice,
      silentMs: Number(stall.silentMs),
    },
    failedBy: PARTIES[status.failedBy],
    failure: status.failure || undefined,
    heartbeatEveryMs: Number(status.heartbeatEveryMs),
  };
}

export function unknownStatus(companion: string): HandoffStatus {
  const manifest = { chunks: 0, totalBytes: 0, references: [] };
  const progress = { chunksSent: 0, chunksAcked: 0, heartbeatEveryMs: 0 };
  return { companion, source: '', attempt: 0, state: 'unknown', manifest, ...progress };
}

export function hasEnded({ state }: HandoffStatus): boolean {
  return state !== 'unknown' && state !== 'not-started' && state !== 'transferring';
}

/** Combines two reports. They may come from different nodes and out of order, but progress never goes back. */
export function merge(known: HandoffStatus, report: HandoffStatus): HandoffStatus {
  if (report.state === 'unknown') return hasEnded(known) ? known : { ...known, stall: report.stall };
  if (report.attempt !== known.attempt) return report.attempt > known.attempt ? report : known;
  if (hasEnded(known)) return known;
  return {
    ...report,
    // Replies to heartbeats omit the references.
    manifest:
      report.manifest.references.length > 0
        ? report.manifest
        : { ...report.manifest, references: known.manifest.references },
    chunksSent: Math.max(known.chunksSent, report.chunksSent),
    chunksAcked: Math.max(known.chunksAcked, report.chunksAcked),
  };
}
