// The new phone's side of an account recovery.
import type { DescMethod } from '@bufbuild/protobuf';
import { firstOf, Scope, sleep } from '../concurrency/abort.js';
import type { Context, Publish } from '../context.js';
import { publicKeyOf } from '../crypto/keys.js';
import { argumentsOf } from '../encoding/arguments.js';
import { hex, randomId, utf8 } from '../encoding/bytes.js';
import { hasReason, KindredError, toFailure } from '../errors.js';
import { AccountRecovery, type Recovered } from '../gen/kindred/account/v1/recovery_pb.js';
import { checkIncidentId, confirmHeaders } from '../rpc/confirm.js';
import type { CallObserver } from '../rpc/gateway.js';
import type { SignedRequest } from '../rpc/proofs.js';
import { required } from '../rpc/status.js';
import { fromDescription, toRecovery } from '../session/convert.js';
import { type DeviceRecord, type LinkedPhase, phaseId, type RecoveringPhase } from '../storage/record.js';
import type { RecoverOptions } from '../types.js';
import { alreadyLinked, checkAccount, describeDevice, enroll, fail, linked } from './common.js';
import { outcomeOf, ownerHeaders, withAcceptedKey, withKey } from './common.js';
import { cancelPairing } from './link.js';

/** An objection is noticed by polling, twenty times over the rest of the waiting period, within these bounds. */
const POLL_MS = { min: 2_000, max: 300_000 };
/** How often a recovery that waits for a confirmation checks whether the incident is over. */
const INCIDENT_POLL_MS = 10_000;

function ended(): KindredError {
  return new KindredError('RECOVERY_ENDED', 'the recovery expired, was replaced or was abandoned; start it again');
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

export async function recover(ctx: Context, options: RecoverOptions, signal: AbortSignal): Promise<LinkedPhase> {
  // Only the waiting period is exempt from the default deadline.
  const phase = await new Scope([signal], options.timeoutMs ?? ctx.timeoutMs).run((signal) =>
    start(ctx, options, signal),
  );
  return phase.kind === 'linked' ? phase : outcomeOf(ctx, phase.id, ended(), signal);
}

function start(ctx: Context, options: RecoverOptions, signal: AbortSignal): Promise<LinkedPhase | RecoveringPhase> {
  checkAccount(options.account);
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
      if ((options.endCompanions ?? endCompanions) === endCompanions) return phase;
    }
    await ctx.store.update((record) => withKey(ctx, record));
    const endCompanions = options.endCompanions ?? false;
    const send = () => {
      const deviceKey = publicKeyOf(ctx.key);
      const call = recoveryCall(ctx, AccountRecovery.method.startRecovery, account, {
        args: argumentsOf.startRecovery(account, deviceKey, device, endCompanions),
        message: (proof) => ({ proof, deviceKey, device: fromDescription(device), endCompanions }),
        headers,
      });
      return ctx.gateway.unary(call, signal);
    };
    let next: LinkedPhase | RecoveringPhase;
    try {
      const recovery = toRecovery(required((await withAcceptedKey(ctx, send)).recovery, 'recovery'));
      next = { kind: 'recovering', id: hex(randomId()), account: options.account, recovery };
    } catch (error) {
      if (!hasReason(error, 'DEVICE_KEY_ALREADY_LINKED')) throw error;
      // An earlier recovery or registration may have made this key the primary, although its reply was lost.
      const { outcome } = await ctx.gateway.unary(completeCall(ctx, account), signal);
      if (outcome.case !== 'recovered') throw error;
      next = asPrimary(account, outcome.value);
    }
    await ctx.store.update((record) => ({ ...record, phase: next }));
    return next;
  });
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

export function abandonRecovery(ctx: Context, signal: AbortSignal): Promise<void> {
  return enroll(ctx, signal, async ({ phase }) => {
    if (phase.kind === 'recovering') await fail(ctx, phase, ended());
  });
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
    try {
      // Under the lock, so that nothing replaces the recovery while it may be completing.
      readyInMs = await enroll(ctx, signal, async (record) => {
        if (phaseId(record) !== phase.id) return undefined;
        const current = { ...phase, confirmedIncident: (sent = confirmedIncidentOf(record)) };
        return new Scope([signal], ctx.timeoutMs).run((signal) => complete(ctx, current, observer, signal));
      });
    } catch (error) {
      if (!(error instanceof KindredError) || error.reason !== 'INCIDENT_FROZEN') throw error;
      publish({ connection: 'online', failure: toFailure(error), retrying: undefined });
      await firstOf<unknown>(signal, [
        (signal) => ctx.store.record.until((record) => confirmedIncidentOf(record) !== sent, signal),
        (signal) => sleep(INCIDENT_POLL_MS, signal),
      ]);
      continue;
    }
    if (readyInMs === undefined) return;
    observer.onOpen?.();
    const pollMs = Math.min(Math.max(readyInMs / 20, POLL_MS.min), POLL_MS.max);
    await sleep(readyInMs > 0 ? Math.min(readyInMs, pollMs) : pollMs, signal);
  }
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
    await ctx.store.updatePhase(phase, () => ({ ...phase, recovery: toRecovery(outcome.value) }));
    return Number(outcome.value.readyInMs);
  }
  if (outcome.case === 'recovered') {
    await ctx.store.updatePhase(phase, () => asPrimary(account, outcome.value));
  } else {
    const objected = new KindredError('RECOVERY_OBJECTED', 'a device of the account objected to the recovery');
    await fail(ctx, phase, required(outcome.value, 'outcome').objected ? objected : ended());
  }
  return undefined;
}
