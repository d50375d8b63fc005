// What a phone does after the app's own login, whether or not the account exists.
import { Scope } from '../concurrency/abort.js';
import type { Context } from '../context.js';
import { hasReason, KindredError } from '../errors.js';
import { Identity } from '../session/identity.js';
import type { Tokens } from '../session/tokens.js';
import type { LinkedPhase, RecoveringPhase } from '../storage/record.js';
import type { RecoverOptions } from '../types.js';
import { checkAccount, checkEndCompanions } from './common.js';
import { refreshRecovery, startRecovery } from './recovery.js';
import { register } from './register.js';

/** How long the cluster has to say that a stored session has ended. Without an answer, the session counts as live. */
const SESSION_CHECK_MS = 5_000;

/** Returns the primary's session, or the recovery to wait for. */
export async function startSignIn(
  ctx: Context,
  tokens: Tokens,
  options: RecoverOptions,
  signal: AbortSignal,
): Promise<LinkedPhase | RecoveringPhase> {
  checkAccount(options.account);
  checkEndCompanions(options.endCompanions);
  // The stored session or recovery may have ended while the app was closed, and may be why the user logged in.
  await refreshSession(ctx, tokens, signal);
  const { phase } = await refreshRecovery(ctx, signal);
  if (phase.kind === 'recovering' && phase.account === options.account) return startRecovery(ctx, options, signal);
  try {
    return await register(ctx, options, signal);
  } catch (error) {
    if (!(error instanceof KindredError) || error.reason !== 'ACCOUNT_EXISTS' || error.metadata.deleted) throw error;
  }
  try {
    return await startRecovery(ctx, options, signal);
  } catch (error) {
    if (!hasReason(error, 'ACCOUNT_NOT_FOUND')) throw error;
    // The account was deleted meanwhile, or a disaster recovery lost it. Register succeeds now, or says which.
    return register(ctx, options, signal);
  }
}

/** If the session has ended, the renewal stores its tombstone. Throws if this device cannot use the session. */
async function refreshSession(ctx: Context, tokens: Tokens, signal: AbortSignal): Promise<void> {
  if ((await ctx.store.reload()).phase.kind !== 'linked') return;
  try {
    await new Scope([signal], SESSION_CHECK_MS).run((signal) => tokens.renewNow(new Identity(ctx), signal));
  } catch (error) {
    const isUnusable = hasReason(error, 'CLUSTER_MISMATCH', 'SIGNER_FAILED', 'STORAGE_FAILED', 'PROOF_INVALID');
    if (signal.aborted || !(error instanceof KindredError) || isUnusable) throw error;
  }
}
