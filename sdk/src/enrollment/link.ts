// Starts, joins and cancels a pairing, from any tab.
import { firstOf, forever, Scope } from '../concurrency/abort.js';
import { notify } from '../concurrency/observable.js';
import type { Context, LiveState } from '../context.js';
import { hex, randomId, utf8 } from '../encoding/bytes.js';
import { explainTimeout, fromFailure, hasReason, invalid } from '../errors.js';
import { withDiagnosis } from '../status/attach.js';
import { type DeviceRecord, type LinkedPhase, type PairingPhase, phaseId } from '../storage/record.js';
import type { LinkOptions, Pairing } from '../types.js';
import { attemptOf } from './attempt.js';
import {
  alreadyLinked,
  checkAccount,
  checkLifetime,
  describeDevice,
  enroll,
  fail,
  outcomeOf,
  withKey,
} from './common.js';
import { cancelled, isLinkedDespiteCancel } from './pairing.js';

export function newPairing(ctx: Context, { account, method, device, lifetimeMs }: LinkOptions): PairingPhase {
  if (account !== undefined) checkAccount(account);
  if (method === 'code') account ??= '';
  else if (method && (method !== 'qr' || account)) throw invalid('method', "'code', or 'qr' without an account");
  const id = hex(randomId());
  return {
    kind: 'pairing',
    id,
    requestId: id,
    device: describeDevice(ctx, device),
    account,
    lifetimeMs: checkLifetime(lifetimeMs ?? ctx.store.storage.sessionLifetimeMs),
  };
}

/** Whether a call that wants `fresh` continues `phase`. One that names no lifetime never changes the pairing's. */
export function continues(phase: PairingPhase, fresh: PairingPhase, { lifetimeMs }: LinkOptions): boolean {
  if (phase.isCancelled) return false;
  return phase.account === fresh.account && (!lifetimeMs || phase.lifetimeMs === fresh.lifetimeMs);
}

export async function link(ctx: Context, options: LinkOptions, signal: AbortSignal): Promise<LinkedPhase> {
  const { account } = options;
  const fresh = newPairing(ctx, options);
  const start = () => enroll(ctx, signal, (record) => startOrJoin(ctx, record, fresh, options, signal));
  for (;;) {
    const starting = ctx.parts.beforeLink?.(ctx, options, signal)?.then(start) ?? start();
    const phase = await starting.catch((error: unknown) => {
      throw withDiagnosis(ctx, explainTimeout(error, ctx.retrying), attemptOf(fresh, undefined));
    });
    if (phase.kind === 'linked') {
      if (account !== undefined && phase.account !== hex(utf8(account))) throw alreadyLinked();
      return phase;
    }
    let shown: Pairing | undefined;
    const show = ({ phaseId, pairing }: LiveState) => {
      if (phaseId !== phase.id || !pairing) return;
      if (pairing.qr && pairing.qr !== shown?.qr) notify(options.onQr, pairing.qr, pairing);
      if (pairing.code && pairing.code !== shown?.code) notify(options.onCode, pairing.code, pairing);
      if (pairing.number && pairing.number !== shown?.number) notify(options.onNumber, pairing.number, pairing);
      shown = pairing;
    };
    const unsubscribe = ctx.live.subscribe(show);
    try {
      show(ctx.live.value);
      return await firstOf(signal, [
        (signal) => outcomeOf(ctx, phase.id, cancelled(), signal),
        // Only the wait for the owner is exempt from the default deadline.
        (signal) =>
          new Scope([signal], options.timeoutMs ?? ctx.timeoutMs).run(forever).catch((error: unknown) => {
            if (!shown || ctx.live.value.isUnwatched) throw error;
            return forever(signal);
          }),
      ]);
    } catch (error) {
      // A pairing left over from an earlier run may have expired long ago. The caller wants one to display.
      if (phase.id === fresh.id || shown || !hasReason(error, 'TICKET_EXPIRED')) throw explain(ctx, error, phase);
    } finally {
      unsubscribe();
    }
  }
}

/** Adds the diagnosis to an error of `link`. */
function explain(ctx: Context, error: unknown, started: PairingPhase): unknown {
  const { phase } = ctx.store.record.value;
  if (phase.kind !== 'pairing' || phase.id !== started.id || !hasReason(error, 'TIMED_OUT')) {
    return withDiagnosis(ctx, error, attemptOf(started, undefined));
  }
  const live: Partial<LiveState> = ctx.live.value.phaseId === phase.id ? ctx.live.value : {};
  if (live.failure?.reason === 'SIGNER_FAILED') return fromFailure(live.failure);
  const { pairing } = live;
  const { retrying } = ctx;
  // Nothing has failed: the owner has not acted yet.
  if (!retrying && (pairing?.step === 'offered' || pairing?.step === 'scanned')) return error;
  return withDiagnosis(ctx, explainTimeout(error, retrying), attemptOf(phase, pairing), retrying ?? live.failure);
}

async function startOrJoin(
  ctx: Context,
  record: DeviceRecord,
  fresh: PairingPhase,
  options: LinkOptions,
  signal: AbortSignal,
) {
  if (record.phase.kind === 'pairing' && continues(record.phase, fresh, options)) return record.phase;
  const { phase } = await cancelPairing(ctx, record, signal);
  if (phase.kind === 'linked') return phase;
  await ctx.store.update(async (record) => {
    signal.throwIfAborted();
    return { ...(await withKey(ctx, record)), phase: fresh };
  });
  return fresh;
}

/** Ends the pairing, if there is one. If the approval wins the race, the device is linked. Call it within `enroll`. */
export async function cancelPairing(ctx: Context, { phase }: DeviceRecord, signal: AbortSignal) {
  if (phase.kind !== 'pairing') return ctx.store.record.value;
  if (await isLinkedDespiteCancel(ctx, phase, signal)) {
    // Only the watch receives the envelope.
    return ctx.store.record.until((record) => phaseId(record) !== phase.id, signal);
  }
  await fail(ctx, phase, cancelled());
  return ctx.store.record.value;
}

/**
 * Ends the pairing without waiting for the network. The leading tab cancels its ticket, also after a reload. The new id
 * ends the work and the calls that wait for the old one.
 */
export function withdrawPairing({ store }: Context) {
  return store.update((record) =>
    record.phase.kind === 'pairing'
      ? { ...record, phase: { ...record.phase, id: hex(randomId()), isCancelled: true } }
      : record,
  );
}
