// The leading tab's work for a pairing: it opens the ticket and watches it to its outcome.
import type { DescMethod } from '@bufbuild/protobuf';
import type { Context, Publish } from '../context.js';
import { publicKeyOf } from '../crypto/keys.js';
import { openTicketArguments, ticketArguments } from '../encoding/arguments.js';
import { base64url, fromHex, hex, randomId, utf8 } from '../encoding/bytes.js';
import { matchNumber } from '../encoding/canonical.js';
import { hasReason, KindredError } from '../errors.js';
import * as pb from '../gen/link/kindred/pairing/v1/pairing_pb.js';
import { OPEN_NONCE_AGE_MS_MAX } from '../limits.js';
import type { CallObserver } from '../rpc/gateway.js';
import type { SignedRequest } from '../rpc/proofs.js';
import { fromRefusal } from '../rpc/status.js';
import { fromDescription, fromNow } from '../session/convert.js';
import { needsDiagnosis } from '../status/attach.js';
import type { PairingPhase } from '../storage/record.js';
import type { Pairing } from '../types.js';
import { attemptOf } from './attempt.js';
import { fail, linked } from './common.js';

const TICKET_VERSION_HEADER = 'kindred-ticket-version';

/** Signs a call as a device without a session. All its tickets are in one shard, so they share a nonce. */
export function companionCall<M extends DescMethod>(
  ctx: Context,
  method: M,
  request: Pick<SignedRequest<M>, 'args' | 'message' | 'ticket' | 'nonceAgeMsMax' | 'headers'>,
  requestId = randomId(),
) {
  const { key } = ctx;
  return ctx.proofs.call(method, { ...request, topic: 'own-ticket', signer: () => ({ key, requestId }) });
}

export function openingPairing({ account, ticket }: PairingPhase): Pairing {
  return {
    method: account === undefined ? 'qr' : 'code',
    step: 'opening',
    ticket,
    account: account || undefined,
    contested: false,
  };
}

export function cancelled(): KindredError {
  return new KindredError('TICKET_CANCELLED', 'the pairing was cancelled on this device; link again');
}

/** Cancels the pairing's ticket, if it has one. Returns true if an approval came first. */
export async function isLinkedDespiteCancel(ctx: Context, phase: PairingPhase, signal: AbortSignal): Promise<boolean> {
  if (!phase.ticket) return false;
  const ticket = fromHex(phase.ticket);
  const call = companionCall(ctx, pb.Pairing.method.cancelTicket, {
    ticket,
    args: ticketArguments(ticket),
    message: (proof) => ({ proof, ticket }),
  });
  try {
    return (await ctx.gateway.unary(call, signal)).outcome.case === 'linked';
  } catch (error) {
    if (hasReason(error, 'TICKET_NOT_FOUND', 'NEW_TICKET')) return false;
    throw error;
  }
}

/** Returns once the outcome is stored, or a new ticket is due. */
export async function runPairing(
  ctx: Context,
  phase: PairingPhase,
  publish: Publish,
  observer: CallObserver,
  signal: AbortSignal,
): Promise<void> {
  const isNew = !phase.ticket;
  try {
    if (phase.isCancelled && !(await isLinkedDespiteCancel(ctx, phase, signal))) throw cancelled();
    if (isNew) phase = await openTicket(ctx, phase, publish, observer, signal);
    await storeLink(ctx, phase, await watchTicket(ctx, phase, isNew, publish, observer, signal));
  } catch (error) {
    if (signal.aborted || !(error instanceof KindredError) || hasReason(error, 'STORAGE_FAILED')) throw error;
    // A ticket that was displayed may be approved by now, and only its watch gets the envelope.
    if (hasReason(error, 'SIGNER_FAILED', 'UNREACHABLE') && (!isNew || ctx.live.value.pairing)) throw error;
    const { account, session } = error.metadata;
    if (error.reason === 'DEVICE_KEY_ALREADY_LINKED' && account && session) {
      // An earlier ticket linked this key, and the device missed its outcome.
      await ctx.store.updatePhase(phase, () => linked({ id: session, account, role: 'companion' }));
      return;
    }
    const { pairing } = ctx.live.value;
    const ending = error.reason === 'TICKET_NOT_FOUND' && hasExpiredUnscanned(pairing) ? expired() : error;
    if (hasReason(ending, 'NEW_TICKET', 'TICKET_NOT_FOUND')) {
      const noTicket = { ticket: undefined, region: undefined, policyVersion: undefined };
      publish({ pairing: undefined });
      await ctx.store.updatePhase(phase, () => ({ ...phase, ...noTicket, requestId: hex(randomId()) }));
    } else {
      if (needsDiagnosis(ending)) ending.attempt = attemptOf(phase, pairing);
      await fail(ctx, phase, ending);
    }
  }
}

async function storeLink(ctx: Context, phase: PairingPhase, outcome: pb.Linked): Promise<void> {
  const { account, session, envelope, receipt } = outcome;
  await ctx.store.updatePhase(phase, async () => {
    // The token goes first, so that every tab that sees the session finds it. Without it, the session renews.
    const extras = await ctx.parts.keepLinkExtras(ctx, outcome).catch(() => {});
    return linked({
      ...extras,
      id: hex(session),
      account: hex(account),
      role: 'companion',
      ticket: phase.ticket,
      policyVersion: Number(receipt?.policyVersion ?? 0) || undefined,
      envelope: envelope.length > 0 ? base64url(envelope) : undefined,
    });
  });
}

/** The cluster soon removes such a ticket, so a device that was offline at its deadline does not see it expire. */
function hasExpiredUnscanned(pairing: Pairing | undefined): boolean {
  return pairing?.step === 'offered' && (pairing.expiresAt ?? Infinity) <= Date.now();
}

function expired(): KindredError {
  return new KindredError('TICKET_EXPIRED', 'the ticket has expired; open a new one');
}

async function openTicket(
  ctx: Context,
  phase: PairingPhase,
  publish: Publish,
  observer: CallObserver,
  signal: AbortSignal,
) {
  const deviceKey = publicKeyOf(ctx.key);
  const account = phase.account === undefined ? undefined : utf8(phase.account);
  const sessionLifetimeMs = BigInt(phase.lifetimeMs ?? 0);
  const fields = { deviceKey, account, sessionLifetimeMs, requester: { device: fromDescription(phase.device) } };
  const method = account ? pb.Method.CODE : pb.Method.QR;
  // The gateway fills in the location.
  const args = openTicketArguments(deviceKey, phase.device, '', account, phase.lifetimeMs);
  const call = companionCall(
    ctx,
    pb.Pairing.method.openTicket,
    { args, nonceAgeMsMax: OPEN_NONCE_AGE_MS_MAX, message: (proof) => ({ proof, method, ...fields }) },
    fromHex(phase.requestId),
  );
  const reply = await ctx.gateway.unary(call, signal, observer);
  const region = /kindred:\/\/link\/1\?.*&g=([\w.-]*)/.exec(reply.qrPayload)?.[1];
  const opened = { ...phase, ticket: hex(reply.ticket), region, policyVersion: Number(reply.policyVersion) };
  await ctx.store.updatePhase(phase, () => opened);
  // The code can be scanned before the watch has started, which then gets the scan.
  if (reply.ticketTtlMs > 0n) {
    const pairing = { ...openingPairing(opened), ...toOffer(reply), expiresAt: fromNow(reply.ticketTtlMs) };
    observer.onOpen?.();
    publish({ pairing, isUnwatched: true });
  }
  return opened;
}

function toOffer({ qrPayload, code, referenceTtlMs }: pb.Offered | pb.OpenTicketReply): Partial<Pairing> {
  return { step: 'offered', qr: qrPayload || undefined, code: code || undefined, refreshAt: fromNow(referenceTtlMs) };
}

async function watchTicket(
  ctx: Context,
  phase: PairingPhase,
  isNew: boolean,
  publish: Publish,
  observer: CallObserver,
  signal: AbortSignal,
): Promise<pb.Linked> {
  const ticket = fromHex(phase.ticket ?? '');
  const match = await matchNumber(publicKeyOf(ctx.key), ticket);
  // With the version that this tab has seen, the node may answer from its own replica.
  const headers = new Headers(isNew ? { [TICKET_VERSION_HEADER]: '1' } : {});
  const call = companionCall(ctx, pb.Pairing.method.watchTicket, {
    ticket,
    headers,
    args: ticketArguments(ticket),
    message: (proof) => ({ ticket, access: { case: 'proof' as const, value: proof } }),
  });
  let pairing = openingPairing(phase);
  for await (const { event, ticketTtlMs, ticketVersion } of ctx.gateway.watch(call, signal, observer)) {
    headers.set(TICKET_VERSION_HEADER, String(ticketVersion));
    if (event.case === 'linked') return event.value;
    if (event.case === 'refused') throw fromRefusal(event.value);
    // The ticket is past its deadline, and its refusal follows.
    if (event.case === 'offered' && ticketTtlMs === 0n) continue;
    if (event.case === 'contested') {
      pairing = { ...pairing, contested: true };
    } else if (event.case === 'offered') {
      pairing = { ...pairing, ...toOffer(event.value) };
    } else if (event.case) {
      const isMatched =
        pairing.method === 'code' || (event.case === 'scanned' ? event.value.numberMatch : pairing.number);
      const number = isMatched ? match : undefined;
      pairing = { ...pairing, step: event.case, number, qr: undefined, code: undefined, refreshAt: undefined };
    }
    publish({ pairing: { ...pairing, expiresAt: fromNow(ticketTtlMs) } });
  }
  throw new Error('a watch ends only by throwing');
}
