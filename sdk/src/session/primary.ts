// How the primary leaves its account: it signs out, or approves the phone that replaces it.
import { argumentsOf } from '../encoding/arguments.js';
import { equal, fromHex, hex, isId } from '../encoding/bytes.js';
import { checkCodeOf, parseCheckCode } from '../encoding/check-code.js';
import { hasReason, KindredError, withAdvice } from '../errors.js';
import { Lifecycle } from '../gen/kindred/account/v1/lifecycle_pb.js';
import { REPAIRS_MAX } from '../limits.js';
import { confirmHeaders, explainIncident } from '../rpc/confirm.js';
import { required } from '../rpc/status.js';
import { listSessions } from './account-watch.js';
import { callAs } from './calls.js';
import type { Identity } from './identity.js';
import { applyTombstone, endReason } from './sign-out.js';
import type { Tokens } from './tokens.js';

/** After a crash, the session's next call or its watch finds the tombstone. */
export async function signOutPrimary(
  me: Identity,
  endCompanions: boolean,
  incident: string | undefined,
  signal: AbortSignal,
): Promise<void> {
  const { account, homeRegion } = me;
  await me.ctx.store.updatePhase(me.phase, (phase) => ({
    ...phase,
    signOutEndsCompanions: endCompanions && phase.signOutEndsCompanions !== false,
  }));
  for (let conflicts = 0; ; conflicts++) {
    try {
      const { tombstones } = await callAs(me, Lifecycle.method.signOutPrimary, signal, {
        args: argumentsOf.signOutPrimary(account, endCompanions),
        message: (proof) => ({ proof, endCompanions, homeRegion }),
        headers: confirmHeaders(incident),
      });
      const own = tombstones.find(({ session }) => session && equal(session.session, me.session));
      await applyTombstone(me.ctx, required(own, 'tombstone for this session'));
      return;
    } catch (error) {
      // The refusal is stored under its request id, so the next attempt is a new call.
      if (!hasReason(error, 'SET_VERSION_CONFLICT') || conflicts === REPAIRS_MAX) throw explainSignOut(error);
    }
  }
}

function explainSignOut(error: unknown): unknown {
  if (hasReason(error, 'SET_VERSION_CONFLICT')) {
    return withAdvice(error, "the account's devices keep changing; call signOut again");
  }
  if (hasReason(error, 'ACCOUNT_LOCKED')) {
    return withAdvice(error, 'the account is locked, so its companions must stay; call signOut without endCompanions');
  }
  return explainIncident(error, 'call signOut again with confirmIncident');
}

/** `seen` names the recovery that the owner saw, because another may have replaced it since. */
export async function approveRecovery(me: Identity, tokens: Tokens, seen: string, signal: AbortSignal) {
  const { account, homeRegion } = me;
  const recovery = isId(seen) ? fromHex(seen) : await findByCheckCode(me, tokens, parseCheckCode(seen), signal);
  if (!recovery) return false;
  try {
    const reply = await callAs(me, Lifecycle.method.approveRecovery, signal, {
      args: argumentsOf.cancelRecovery(account, recovery),
      message: (proof) => ({ proof, recovery, homeRegion }),
    });
    return reply.approved;
  } catch (error) {
    // The new phone may take over before a retry gets the lost reply.
    if (hasReason(error, 'SIGNED_OUT') && endReason(me.ctx) === 'PRIMARY_REPLACED') return true;
    throw error;
  }
}

/** Returns the id of the pending recovery, if there is one. */
async function findByCheckCode(me: Identity, tokens: Tokens, checkCode: string, signal: AbortSignal) {
  const id = (await listSessions(me, tokens, signal)).recovery?.id;
  if (!id || checkCodeOf(hex(id)) === checkCode) return id;
  const advice =
    'the pending recovery has another check code; check the code on the new phone, and call objectToRecovery if the ' +
    'request is not from there';
  throw new KindredError('CODE_MISMATCH', advice);
}
