import { hex } from '../encoding/bytes.js';
import * as pb from '../gen/kindred/handoff/v1/handoff_pb.js';
import { required } from '../rpc/status.js';

/** The state of an attempt. A stall is not a state, because the attempt continues when the silent side returns. */
export type HandoffState = 'unknown' | 'not-started' | 'transferring' | 'completed' | 'skipped' | 'failed' | 'expired';
/** The `source` sends the history, the `companion` receives it, and the `server` is Kindred. */
export type HandoffParty = 'source' | 'companion' | 'server';

/** The source's description of the history that it will send. */
export interface Manifest {
  /** The number of chunks, 1 to 65,536. */
  chunks: number;
  /** The size of all chunks, for a progress display. Nothing checks it. */
  totalBytes: number;
  /** Tell the companion where to fetch the chunks; at most 256, of at most 16 KiB in all. */
  references: Uint8Array[];
}

/** Why a handoff is not progressing. */
export interface Stall {
  /** The party that has to act. */
  owner: HandoffParty;
  /** What resolves the stall, as a code from which you can choose your own text. */
  nextStep: 'open-source-device' | 'open-companion-device' | 'wait-for-server';
  /** The next step for the user, one line of English. */
  advice: string;
  /** The time since that party last responded. */
  silentMs: number;
}

/** A handoff's progress. Within an attempt, the counts never decrease. */
export interface HandoffStatus {
  /** The id of the receiving session, which also identifies the handoff. */
  companion: string;
  /** The id of the sending session. Before the handoff begins, that of the session that approved the link. */
  source: string;
  /** Counts the attempts from 1. It is 0 before the first. */
  attempt: number;
  /** `unknown` only while the server has been unavailable since the watch began. */
  state: HandoffState;
  /** Has no chunks before the handoff begins. */
  manifest: Manifest;
  /** How many chunks the source has made available, counted from the first. */
  chunksSent: number;
  /** How many chunks the companion has stored, counted from the first. */
  chunksAcked: number;
  /** Set while the handoff is stalled, and kept when it expires. */
  stall?: Stall;
  /** With `failed`: the side that gave up, or whose session ended. */
  failedBy?: HandoffParty;
  /** The failing side's explanation. Untrusted text. */
  failure?: string;
  /** How often the cluster wants a heartbeat. `send` and `receive` take care of that. */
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
