// The new phone's side of an account recovery.
import type { DescMethod } from '@bufbuild/protobuf';
import { firstOf, Scope, sleep } from '../concurrency/abort.js';
import { notify } from '../concurrency/observable.js';
import type { Context, Publish } from '../context.js';
import { publicKeyOf } from '../crypto/keys.js';
import { argumentsOf } from '../encoding/arguments.js';
import { hex, randomId, utf8 } from '../encoding/bytes.js';
import { hasReason, KindredError, toFailure, withAdvice } from '../errors.js';
import { AccountRecovery, type Recovered } from '../gen/kindred/account/v1/recovery_pb.js';
import { checkIncidentId, confirmHeaders, explainIncident } from '../rpc/confirm.js';
import type { CallObserver } from '../rpc/gateway.js';
import type { SignedRequest } from '../rpc/proofs.js';
import { required } from '../rpc/status.js';
import { fromDescription, toRecovery } from '../session/convert.js';
import { toStoredRecovery } from '../session/stored-device.js';
import { type DeviceRecord, type LinkedPhase, phaseId, type RecoveringPhase } from '../storage/record.js';
import type { RecoverOptions } from '../types.js';
import { alreadyLinked, checkAccount, checkEndCompanions, describeDevice, enroll, fail, linked } from './common.js';
import { outcomeOf, ownerHeaders, withKey } from './common.js';
import { cancelPairing } from './link.js';
import { pollDelayMs } from './recovery-polling.js';

/** A poll's estimate of `readyAt` is stored only if it differs by more than network latency could explain. */
const READY_AT_TOLERANCE_MS = 1_000;
/** How often a recovery that waits for a confirmation checks whether the incident is over. */
const INCIDENT_POLL_MS = 10_000;

function ended(): KindredError {
  const advice = 'the recovery expired, or was cancelled, replaced or abandoned; call signIn or recover again';
  return new KindredError('RECOVERY_ENDED', advice);
}

function objected(): KindredError {
  const advice = 'a device of the account objected to the recovery; call signIn again, and approve it on the old phone';
  return new KindredError('RECOVERY_OBJECTED', advice);
}

function recoveryCall<M extends DescMethod>(
  ctx: Context,
  method: M,
  account: Uint8Array,
  request: Omit<SignedRequest<M>, 'topic' | 'signer'>,
) {
  const signer = { key: ctx.key, account, requestId: randomId() };
  return ctx.proofs.call(method, { ...request, topic: 'account', signer: () => signer });
}

type Started = Promise<LinkedPhase | RecoveringPhase>;

/** Waits until the leading tab has finished the recovery. */
export function awaitRecovery(ctx: Context, phase: RecoveringPhase, options: RecoverOptions, signal: AbortSignal) {
  notify(options.onWaiting, toRecovery(phase.recovery));
  return outcomeOf(ctx, phase.id, ended(), signal);
}

/** Starts a recovery, or joins the stored one. One without a waiting period is completed at once. */
export function startRecovery(ctx: Context, options: RecoverOptions, signal: AbortSignal): Started {
  checkAccount(options.account);
  checkEndCompanions(options.endCompanions);
  const account = utf8(options.account);
  const device = describeDevice(ctx, options.device);
  const headers = ownerHeaders(options.ownerToken);
  return enroll(ctx, signal, async (record) => {
    const { phase } = await cancelPairing(ctx, record, signal);
    if (phase.kind === 'linked') {
      if (phase.account === hex(account) && phase.role === 'primary') return phase;
      throw alreadyLinked();
    }
    if (phase.kind === 'recovering' && phase.account === options.account) {
      const { endCompanions } = phase.recovery;
      if ((options.endCompanions ?? endCompanions) === endCompanions) return attendRecovery(ctx).then(() => phase);
    }
    await ctx.store.update((record) => withKey(ctx, record));
    const endCompanions = options.endCompanions ?? false;
    const deviceKey = publicKeyOf(ctx.key);
    const call = recoveryCall(ctx, AccountRecovery.method.startRecovery, account, {
      args: argumentsOf.startRecovery(account, deviceKey, device, endCompanions),
      message: (proof) => ({ proof, deviceKey, device: fromDescription(device), endCompanions }),
      headers,
    });
    let next: LinkedPhase | RecoveringPhase;
    try {
      const pending = required((await ctx.gateway.unary(call, signal)).recovery, 'recovery');
      const [id, recovery] = [hex(randomId()), toStoredRecovery(pending)];
      const primary = pending.readyInMs === 0n ? await completeNow(ctx, account, signal) : undefined;
      next = primary ?? { kind: 'recovering', id, account: options.account, recovery, attendedAt: Date.now() };
    } catch (error) {
      if (hasReason(error, 'ACCOUNT_NOT_FOUND')) {
        throw withAdvice(error, 'there is no such account to recover; check its id, or call signIn to create it');
      }
      if (!hasReason(error, 'DEVICE_KEY_ALREADY_LINKED')) throw error;
      // An earlier recovery or registration may have made this key the primary, although its reply was lost.
      const { outcome } = await ctx.gateway.unary(completeCall(ctx, account), signal);
      if (outcome.case !== 'recovered') throw error;
      next = asPrimary(account, outcome.value);
    }
    await ctx.store.update((record) => {
      if (next.kind === 'recovering') signal.throwIfAborted();
      return { ...record, phase: next };
    });
    return next;
  });
}

/** Returns undefined if an incident or an objection intervenes. The leading tab then reports it. */
async function completeNow(ctx: Context, account: Uint8Array, signal: AbortSignal): Promise<LinkedPhase | undefined> {
  try {
    const { outcome } = await ctx.gateway.unary(completeCall(ctx, account), signal);
    return outcome.case === 'recovered' ? asPrimary(account, outcome.value) : undefined;
  } catch (error) {
    if (hasReason(error, 'INCIDENT_FROZEN')) return undefined;
    throw error;
  }
}

function completeCall(ctx: Context, account: Uint8Array, headers?: HeadersInit) {
  const deviceKey = publicKeyOf(ctx.key);
  return recoveryCall(ctx, AccountRecovery.method.completeRecovery, account, {
    args: argumentsOf.completeRecovery(account, deviceKey),
    message: (proof) => ({ proof, deviceKey }),
    headers,
  });
}

function asPrimary(account: Uint8Array, { session, homeRegion, authEpoch }: Recovered): LinkedPhase {
  return linked({ id: hex(session), account: hex(account), role: 'primary', homeRegion, authEpoch: String(authEpoch) });
}

/** The leading tab sends the confirmation, also after a reload. */
export function confirmRecovery(ctx: Context, incident: string, signal: AbortSignal): Promise<void> {
  checkIncidentId(incident, 'incident');
  return enroll(ctx, signal, async ({ phase }) => {
    if (phase.kind === 'linked') return;
    if (phase.kind !== 'recovering') throw ended();
    await ctx.store.updatePhase(phase, () => ({ ...phase, confirmedIncident: incident }));
  });
}

/** Makes the leading tab check the recovery now, and often for a while. Does nothing if there is none. */
export async function attendRecovery(ctx: Context): Promise<void> {
  const { phase } = ctx.store.record.value;
  if (phase.kind === 'recovering') await ctx.store.updatePhase(phase, (it) => ({ ...it, attendedAt: Date.now() }));
}

/** Asks the cluster about the stored recovery, if there is one, and returns the record afterwards. */
export function refreshRecovery(ctx: Context, signal: AbortSignal): Promise<DeviceRecord> {
  return enroll(ctx, signal, async ({ phase }) => {
    try {
      if (phase.kind === 'recovering') await complete(ctx, phase, {}, signal);
    } catch (error) {
      if (!hasReason(error, 'INCIDENT_FROZEN', 'ACCOUNT_NOT_FOUND')) throw error;
    }
    return ctx.store.record.value;
  });
}

/** Does not wait for the enrollment lock, whose holder may be retrying the very call that replaces the old phone. */
export async function abandonRecovery(ctx: Context): Promise<void> {
  const phase = { kind: 'unlinked', failure: toFailure(ended()) } as const;
  await ctx.store.update((record) => (record.phase.kind === 'recovering' ? { ...record, phase } : record));
}

/** The leading tab's work for a recovery. Returns once the outcome is stored. */
export async function runRecovery(
  ctx: Context,
  phase: RecoveringPhase,
  publish: Publish,
  observer: CallObserver,
  signal: AbortSignal,
) {
  for (;;) {
    let readyInMs: number | undefined;
    let sent: string | undefined;
    const attendedAt = attendedAtOf(ctx.store.record.value);
    try {
      // Under the lock, so that nothing replaces the recovery while it may be completing.
      readyInMs = await enroll(ctx, signal, async (record) => {
        if (phaseId(record) !== phase.id) return undefined;
        const current = { ...phase, confirmedIncident: (sent = confirmedIncidentOf(record)) };
        return new Scope([signal], ctx.timeoutMs).run((signal) => complete(ctx, current, observer, signal));
      });
    } catch (error) {
      if (!(error instanceof KindredError) || error.reason !== 'INCIDENT_FROZEN') throw error;
      const failure = toFailure(explainIncident(error, 'call confirmRecovery'));
      publish({ connection: 'online', failure, retrying: undefined });
      await firstOf<unknown>(signal, [
        (signal) => ctx.store.record.until((record) => confirmedIncidentOf(record) !== sent, signal),
        (signal) => sleep(INCIDENT_POLL_MS, signal),
      ]);
      continue;
    }
    if (readyInMs === undefined) return;
    observer.onOpen?.();
    const delayMs = pollDelayMs(readyInMs, Math.abs(Date.now() - attendedAt));
    await firstOf<unknown>(signal, [
      (signal) => ctx.store.record.until((record) => attendedAtOf(record) !== attendedAt, signal),
      (signal) => sleep(delayMs, signal),
    ]);
  }
}

function attendedAtOf({ phase }: DeviceRecord): number {
  return (phase.kind === 'recovering' && phase.attendedAt) || 0;
}

function confirmedIncidentOf({ phase }: DeviceRecord): string | undefined {
  return phase.kind === 'recovering' ? phase.confirmedIncident : undefined;
}

/** Returns the time left to wait, or undefined if the recovery is over. */
async function complete(ctx: Context, phase: RecoveringPhase, observer: CallObserver, signal: AbortSignal) {
  const account = utf8(phase.account);
  const call = completeCall(ctx, account, confirmHeaders(phase.confirmedIncident));
  const reply = await ctx.gateway.unary(call, signal, observer).catch(async (error: KindredError) => {
    // Other refusals, such as a locked account, may pass before the recovery expires.
    if (hasReason(error, 'ACCOUNT_NOT_FOUND', 'CLUSTER_MISMATCH')) await fail(ctx, phase, error);
    throw error;
  });
  const { outcome } = reply;
  if (outcome.case === 'waiting') {
    const recovery = toStoredRecovery(outcome.value);
    await ctx.store.update((record) => {
      const stored = record.phase;
      if (stored.kind !== 'recovering' || stored.id !== phase.id) return record;
      const isSame =
        stored.recovery.id === recovery.id &&
        Math.abs(stored.recovery.readyAt - recovery.readyAt) <= READY_AT_TOLERANCE_MS;
      return isSame ? record : { ...record, phase: { ...stored, recovery } };
    });
    return Number(outcome.value.readyInMs);
  }
  if (outcome.case === 'recovered') {
    // If the recovery was abandoned too late, the old phone is signed out, so this one must not drop the session.
    await ctx.store.update((record) =>
      phaseId(record) === phase.id || record.phase.kind === 'unlinked'
        ? { ...record, phase: asPrimary(account, outcome.value) }
        : record,
    );
  } else {
    await fail(ctx, phase, required(outcome.value, 'outcome').objected ? objected() : ended());
  }
  return undefined;
}
