// What both sides of a handoff do: follow its status, move chunks and report progress.
import { firstOf, forever, sleep } from '../concurrency/abort.js';
import { notify, Observable } from '../concurrency/observable.js';
import { argumentsOf } from '../encoding/arguments.js';
import { fromHex } from '../encoding/bytes.js';
import { Handoff } from '../gen/kindred/handoff/v1/handoff_pb.js';
import { callAs } from '../session/calls.js';
import type { Identity } from '../session/identity.js';
import { isSame } from '../client/state.js';
import type { CallOptions } from '../types.js';
import { type HandoffStatus, hasEnded, merge, type Stall, toStatus, unknownStatus } from './status.js';
import { followHandoff } from './watch.js';

/** Progress within this time shares one report. */
const REPORT_GAP_MS = 100;

/** The callbacks that both sides of a handoff can use for a progress display. */
export interface TransferOptions extends CallOptions {
  /** Called with the first status and each change. */
  onProgress?: (status: HandoffStatus) => void;
  /** Called when a stall begins or its owner changes, and with undefined when it ends. */
  onStall?: (stall: Stall | undefined) => void;
}

/**
 * Moves one chunk, and may return a promise. Indexes start at 0, and one may be repeated after a restart. The signal
 * aborts when the attempt ends. If the callback throws, the call rejects and the handoff stays open.
 */
export type ChunkCallback = (index: number, status: HandoffStatus, signal: AbortSignal) => unknown;

export class Transfer {
  readonly status: Observable<HandoffStatus>;
  /** No device approved a joined one, so none is about to begin its handoff. */
  readonly #expectsNone: boolean;

  constructor(
    private readonly me: Identity,
    private readonly companion: string,
    private readonly options: TransferOptions = {},
  ) {
    this.status = new Observable(unknownStatus(companion));
    this.#expectsNone = companion === me.id && me.phase.joined === true;
  }

  update(report: HandoffStatus): void {
    if (this.#expectsNone && report.state === 'not-started') report = { ...report, state: 'skipped', stall: undefined };
    const before = this.status.value;
    const after = merge(before, report);
    if (isSame(before, after)) return;
    this.status.set(after);
    notify(this.options.onProgress, after);
    if (before.stall?.owner !== after.stall?.owner) notify(this.options.onStall, after.stall);
  }

  follow(signal: AbortSignal): Promise<never> {
    return followHandoff(this.me, this.companion, (status) => this.update(status), signal);
  }

  /** Does this device's part of the current attempt. Returns when that has ended or been replaced. */
  runAttempt(moveChunk: ChunkCallback, signal: AbortSignal): Promise<HandoffStatus> {
    const { attempt, manifest } = this.status.value;
    const isSource = this.companion !== this.me.id;
    const isOver = (status: HandoffStatus) => status.attempt !== attempt || hasEnded(status);
    const moved = new Observable(0);
    const report = async (count: number, signal: AbortSignal) => {
      const reply = await this.#report(isSource, attempt, count, signal);
      // A later attempt has to come from the watch, which has its references. So do stalls, or two nodes could make
      // them flicker.
      if (reply.attempt !== attempt || this.status.value.attempt !== attempt) return;
      this.update(hasEnded(reply) ? reply : { ...reply, stall: this.status.value.stall });
    };
    const keepReporting = async (signal: AbortSignal) => {
      let reported = moved.value;
      for (;;) {
        await sleep(REPORT_GAP_MS, signal);
        await firstOf<unknown>(signal, [
          (signal) => moved.until((count) => count > reported, signal),
          (signal) => sleep(this.status.value.heartbeatEveryMs - REPORT_GAP_MS, signal),
        ]);
        reported = moved.value;
        await report(reported, signal);
      }
    };
    const move = async (signal: AbortSignal) => {
      for (let index = moved.value; index < manifest.chunks; index++) {
        const isReady = (status: HandoffStatus) => isOver(status) || isSource || status.chunksSent > index;
        const status = await this.status.until(isReady, signal);
        if (isOver(status)) break;
        await moveChunk(index, status, signal);
        moved.set(index + 1);
      }
      return forever(signal);
    };
    const work = async (signal: AbortSignal) => {
      // The first heartbeat also tells how far another tab got, which the watch may not have reported yet.
      await report(0, signal);
      moved.set(this.status.value.chunksAcked);
      return firstOf(signal, [keepReporting, move]);
    };
    return firstOf(signal, [(signal) => this.status.until(isOver, signal), work]);
  }

  async #report(isSource: boolean, attemptNumber: number, count: number, signal: AbortSignal): Promise<HandoffStatus> {
    const { me } = this;
    const companion = fromHex(this.companion);
    const fields = { attempt: BigInt(attemptNumber), homeRegion: me.homeRegion };
    const args = argumentsOf.handoffProgress(me.account, companion, attemptNumber, count);
    const reply =
      isSource || count === 0
        ? await callAs(me, Handoff.method.heartbeat, signal, {
            args,
            message: (proof) => ({ proof, ...fields, companion, chunksSent: count }),
          })
        : await callAs(me, Handoff.method.ackChunks, signal, {
            args,
            message: (proof) => ({ proof, ...fields, chunksAcked: count }),
          });
    return toStatus(reply.status);
  }
}
