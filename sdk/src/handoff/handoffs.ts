import { firstOf } from '../concurrency/abort.js';
import type { Context } from '../context.js';
import { argumentsOf } from '../encoding/arguments.js';
import { fromHex, hex, parseId } from '../encoding/bytes.js';
import { invalid } from '../errors.js';
import { Handoff } from '../gen/kindred/handoff/v1/handoff_pb.js';
import { CHUNKS_MAX } from '../limits.js';
import { callAs } from '../session/calls.js';
import { Identity } from '../session/identity.js';
import { isSame } from '../client/state.js';
import type { CallOptions } from '../types.js';
import { type HandoffStatus, hasEnded, type Manifest, toStatus } from './status.js';
import { type ChunkCallback, Transfer, type TransferOptions } from './transfer.js';

/** The time limits of a handoff. Each is 1 s to 24 h. */
export interface HandoffTimeouts {
  /** The time within which each side must send its first heartbeat. Defaults to 20 s. */
  firstHeartbeatMs?: number;
  /** The silence after which a side has stalled the handoff. Defaults to 120 s. */
  stallMs?: number;
  /** The time after which the handoff expires. Defaults to 1 h. */
  totalMs?: number;
}

/** Options of {@link Handoffs.send}. */
export interface SendOptions extends TransferOptions {
  /** What will be sent. Pass the same manifest to resume after a restart; another one starts a new attempt. */
  manifest: Pick<Manifest, 'chunks'> & Partial<Manifest>;
  /** Apply to a new attempt. A resumed one keeps its limits. */
  timeouts?: HandoffTimeouts;
  /** Makes a chunk available to the companion. Called in order, from the first one that is not acknowledged. */
  sendChunk: ChunkCallback;
}

/** Options of {@link Handoffs.receive}. */
export interface ReceiveOptions extends TransferOptions {
  /** Fetches and stores a chunk that the source has sent. It is acknowledged once this returns. */
  receiveChunk: ChunkCallback;
}

/**
 * History handoff: Kindred tracks the transfer, and the app moves the bytes.
 *
 * Use it through {@link Kindred.handoff}. Kindred never sees the chunks, so it neither encrypts nor verifies them.
 *
 * @example
 * {@includeCode ../../examples/device.ts#handoff}
 */
export class Handoffs {
  readonly #ctx: Context;

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  /**
   * Sends history to a sibling, or continues this device's open handoff if that has the same manifest. Returns the
   * final status, or the current one if another source or attempt has the handoff. Has no default deadline.
   */
  send(companionId: string, options: SendOptions): Promise<HandoffStatus> {
    const ctx = this.#ctx;
    return ctx.wait(options, async (signal) => {
      const me = new Identity(ctx);
      const companion = hex(parseId(companionId, 'companion'));
      if (typeof options.sendChunk !== 'function') throw invalid('sendChunk', 'a function');
      return ctx.store.exclusiveUnlessFrozen(`send/${companion}`, signal, async (signal) => {
        const transfer = new Transfer(me, companion, options);
        const status = await beginOrResume(me, companion, options, signal);
        transfer.update(status);
        if (status.state !== 'transferring' || status.source !== me.id) return status;
        return firstOf(signal, [
          (signal) => transfer.follow(signal),
          (signal) => transfer.runAttempt(options.sendChunk, signal),
        ]);
      });
    });
  }

  /**
   * Waits for this device's history and receives it. Returns the final status. One tab at a time receives, and all
   * get the progress. Has no default deadline.
   *
   * After a failed or expired attempt, it returns that status at once until the source calls `send` again. An ended
   * handoff is eventually removed, and this call then waits for a new one, so remember the outcome yourself.
   *
   * A device that joined by a login does not wait: it gets `skipped`, unless a sibling has already begun to send.
   */
  receive(options: ReceiveOptions): Promise<HandoffStatus> {
    const ctx = this.#ctx;
    return ctx.wait(options, async (signal) => {
      const me = new Identity(ctx);
      if (typeof options.receiveChunk !== 'function') throw invalid('receiveChunk', 'a function');
      const transfer = new Transfer(me, me.id, options);
      const work = async (signal: AbortSignal) => {
        for (;;) {
          await transfer.status.until(({ state }) => state === 'transferring', signal);
          await transfer.runAttempt(options.receiveChunk, signal);
        }
      };
      return firstOf(signal, [
        (signal) => transfer.status.until(hasEnded, signal),
        (signal) => transfer.follow(signal),
        (signal) => ctx.store.exclusiveUnlessFrozen('receive', signal, work),
      ]);
    });
  }

  /** Yields the status of a session's handoff, by default this device's, until it ends. Sends no heartbeats. */
  async *watch(companionId?: string, options?: CallOptions): AsyncGenerator<HandoffStatus, void> {
    const me = new Identity(this.#ctx);
    const transfer = new Transfer(me, hex(parseId(companionId ?? me.id, 'companion')));
    const scope = this.#ctx.scope(options, Infinity);
    transfer.follow(scope.signal).catch((error: unknown) => scope.end(error));
    try {
      for (let status = transfer.status.value; !hasEnded(status);) {
        status = await transfer.status.until((next) => next !== status, scope.signal);
        yield status;
      }
    } finally {
      scope.end();
    }
  }

  /** Returns this device's open handoffs, as source or companion. Counts as a heartbeat for each. */
  pending(options?: CallOptions): Promise<HandoffStatus[]> {
    return this.#ctx.run(options, (signal) => resume(new Identity(this.#ctx), signal));
  }

  /** Continues without history. The result is `completed` if the handoff had already completed. */
  skip(options?: CallOptions): Promise<HandoffStatus> {
    return this.#ctx.run(options, async (signal) => {
      const me = new Identity(this.#ctx);
      const reply = await callAs(me, Handoff.method.skipHandoff, signal, {
        args: argumentsOf.session(me.account, me.session),
        message: (proof) => ({ proof, homeRegion: me.homeRegion }),
      });
      return toStatus(reply.status);
    });
  }

  /** Gives up on the current attempt, as its source or companion. `failure` is at most 128 bytes. */
  fail(companionId: string, failure: string, options?: CallOptions): Promise<HandoffStatus> {
    return this.#ctx.run(options, async (signal) => {
      const me = new Identity(this.#ctx);
      const companion = parseId(companionId, 'companion');
      const { attempt } = await currentStatus(me, hex(companion), signal);
      const reply = await callAs(me, Handoff.method.failHandoff, signal, {
        args: argumentsOf.failHandoff(me.account, companion, attempt, failure),
        message: (proof) => ({ proof, companion, attempt: BigInt(attempt), failure, homeRegion: me.homeRegion }),
      });
      return toStatus(reply.status);
    });
  }
}

function currentStatus(me: Identity, companion: string, signal: AbortSignal): Promise<HandoffStatus> {
  const transfer = new Transfer(me, companion);
  return firstOf(signal, [
    (signal) => transfer.status.until(({ state }) => state !== 'unknown', signal),
    (signal) => transfer.follow(signal),
  ]);
}

async function resume(me: Identity, signal: AbortSignal): Promise<HandoffStatus[]> {
  const reply = await callAs(me, Handoff.method.resumeHandoffs, signal, {
    args: argumentsOf.session(me.account, me.session),
    message: (proof) => ({ proof, homeRegion: me.homeRegion }),
  });
  return reply.handoffs.map(toStatus);
}

function count(value: number | undefined, field: string): bigint {
  if (value !== undefined && !(Number.isSafeInteger(value) && value >= 0)) throw invalid(field, 'a whole number');
  return BigInt(value ?? 0);
}

async function beginOrResume(me: Identity, id: string, options: SendOptions, signal: AbortSignal) {
  const { chunks, totalBytes = 0, references = [] } = options.manifest;
  if (!Number.isInteger(chunks) || chunks < 1 || chunks > CHUNKS_MAX) {
    throw invalid('manifest.chunks', `1 to ${CHUNKS_MAX}`);
  }
  if (!references.every((reference) => ArrayBuffer.isView(reference))) {
    throw invalid('manifest.references', 'an array of Uint8Array');
  }
  const wanted = { chunks, totalBytes, references: references.map((reference) => new Uint8Array(reference)) };
  const manifest = { ...wanted, totalBytes: count(totalBytes, 'manifest.totalBytes') };
  const timeouts = {
    firstHeartbeatMs: count(options.timeouts?.firstHeartbeatMs, 'timeouts.firstHeartbeatMs'),
    stallMs: count(options.timeouts?.stallMs, 'timeouts.stallMs'),
    totalMs: count(options.timeouts?.totalMs, 'timeouts.totalMs'),
  };
  const open = (await resume(me, signal)).find(({ companion, source }) => companion === id && source === me.id);
  if (open && isSame(open.manifest, wanted)) return open;
  const companion = fromHex(id);
  const reply = await callAs(me, Handoff.method.beginHandoff, signal, {
    args: argumentsOf.beginHandoff(me.account, companion, manifest, timeouts),
    message: (proof) => ({ proof, companion, manifest, timeouts, homeRegion: me.homeRegion }),
  });
  return toStatus(reply.status);
}
