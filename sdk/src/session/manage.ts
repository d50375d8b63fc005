// Changes that a session makes to its account.
import { argumentsOf } from '../encoding/arguments.js';
import { parseId } from '../encoding/bytes.js';
import { hasReason, invalid } from '../errors.js';
import { Account } from '../gen/kindred/account/v1/account_pb.js';
import { AccountRecovery } from '../gen/kindred/account/v1/recovery_pb.js';
import { Session } from '../gen/kindred/session/v1/session_pb.js';
import { COMPANION_LIMIT_MAX } from '../limits.js';
import { confirmHeaders } from '../rpc/confirm.js';
import { callAs } from './calls.js';
import type { Identity } from './identity.js';
import { applyTombstone } from './sign-out.js';

export async function unlink(me: Identity, id: string, signal: AbortSignal): Promise<'ended' | 'suspended'> {
  const { account, homeRegion } = me;
  const session = parseId(id, 'id');
  const args = argumentsOf.session(account, session);
  try {
    const reply = await callAs(me, Session.method.unlink, signal, {
      args,
      message: (proof) => ({ proof, session, homeRegion }),
    });
    await applyTombstone(me.ctx, reply.tombstone);
    return reply.tombstone ? 'ended' : 'suspended';
  } catch (error) {
    if (id.toLowerCase() === me.id && hasEnded(me, error)) return 'ended';
    throw error;
  }
}

/** The watch may report the end of this session before a retry gets the lost reply. */
function hasEnded(me: Identity, error: unknown): boolean {
  return hasReason(error, 'SIGNED_OUT') && me.ctx.store.record.value.phase.kind === 'signed-out';
}

export async function unlinkOthers(me: Identity, incident: string | undefined, signal: AbortSignal): Promise<void> {
  const { account, session, homeRegion } = me;
  const args = argumentsOf.session(account, session);
  const reply = await callAs(me, Session.method.unlinkOthers, signal, {
    args,
    message: (proof) => ({ proof, homeRegion }),
    headers: confirmHeaders(incident),
  });
  await me.update({ authEpoch: String(reply.authEpoch) });
}

export async function pin(me: Identity, id: string, pinned: boolean, signal: AbortSignal): Promise<void> {
  const { account, homeRegion } = me;
  const session = parseId(id, 'id');
  const args = argumentsOf.pin(account, session, pinned);
  await callAs(me, Session.method.pin, signal, { args, message: (proof) => ({ proof, session, pinned, homeRegion }) });
}

export async function setLimit(me: Identity, limit: number, signal: AbortSignal): Promise<void> {
  if (!Number.isInteger(limit) || limit < 1 || limit > COMPANION_LIMIT_MAX) {
    throw invalid('limit', `1 to ${COMPANION_LIMIT_MAX}`);
  }
  const { account, homeRegion } = me;
  const args = argumentsOf.setLimit(account, limit);
  await callAs(me, Account.method.setLimit, signal, { args, message: (proof) => ({ proof, limit, homeRegion }) });
}

export async function deleteAccount(me: Identity, signal: AbortSignal): Promise<void> {
  const { account, homeRegion } = me;
  const args = argumentsOf.delete(account);
  try {
    const reply = await callAs(me, Account.method.delete, signal, {
      args,
      message: (proof) => ({ proof, homeRegion }),
    });
    for (const stub of reply.stubs) await applyTombstone(me.ctx, stub);
  } catch (error) {
    const { phase } = me.ctx.store.record.value;
    if (phase.kind !== 'signed-out' || phase.signedOut.reason !== 'ACCOUNT_DELETED') throw error;
  }
}

export async function cancelRecovery(me: Identity, id: string, signal: AbortSignal): Promise<boolean> {
  const { account, homeRegion } = me;
  const recovery = parseId(id, 'id');
  const reply = await callAs(me, AccountRecovery.method.cancelRecovery, signal, {
    args: argumentsOf.cancelRecovery(account, recovery),
    message: (proof) => ({ proof, recovery, homeRegion }),
  });
  return reply.cancelled;
}
