import type { Context } from '../context.js';
import { publicKeyOf } from '../crypto/keys.js';
import { argumentsOf } from '../encoding/arguments.js';
import { fromHex, hex, randomId, utf8 } from '../encoding/bytes.js';
import { KindredError, withAdvice } from '../errors.js';
import { Account } from '../gen/kindred/account/v1/account_pb.js';
import { fromDescription } from '../session/convert.js';
import type { LinkedPhase } from '../storage/record.js';
import type { RegisterOptions } from '../types.js';
import { alreadyLinked, checkAccount, describeDevice, enroll, linked, ownerHeaders, withKey } from './common.js';
import { cancelPairing } from './link.js';

export function register(ctx: Context, options: RegisterOptions, signal: AbortSignal): Promise<LinkedPhase> {
  checkAccount(options.account);
  const account = utf8(options.account);
  const headers = ownerHeaders(options.ownerToken);
  const fresh = { account: options.account, requestId: hex(randomId()), device: describeDevice(ctx, options.device) };
  return enroll(ctx, signal, async (record) => {
    const { phase, registration: earlier } = await cancelPairing(ctx, record, signal);
    if (phase.kind === 'linked') {
      if (phase.account === hex(account) && phase.role === 'primary') return phase;
      throw alreadyLinked();
    }
    // If an earlier call created the account, only its exact repeat gets the session.
    const registration = earlier?.account === options.account ? earlier : fresh;
    await ctx.store.update(async (record) => ({ ...(await withKey(ctx, record)), registration }));
    const { key } = ctx;
    const deviceKey = publicKeyOf(key);
    const call = ctx.proofs.call(Account.method.register, {
      topic: 'account',
      signer: () => ({ key, account, requestId: fromHex(registration.requestId) }),
      args: argumentsOf.register(account, deviceKey, registration.device),
      message: (proof) => ({ proof, account, deviceKey, device: fromDescription(registration.device) }),
      headers,
    });
    const { session, homeRegion, authEpoch } = await ctx.gateway.unary(call, signal).catch(async (error: unknown) => {
      if (!(error instanceof KindredError) || error.reason !== 'ACCOUNT_EXISTS') throw error;
      // The id may be free after a deletion, and a repeat of this request could get the stored refusal.
      await ctx.store.update((record) => ({ ...record, registration: undefined }));
      throw explainExisting(error);
    });
    const id = hex(session);
    const primary = linked({ id, account: hex(account), role: 'primary', homeRegion, authEpoch: String(authEpoch) });
    await ctx.store.update((record) => ({ ...record, registration: undefined, phase: primary }));
    return primary;
  });
}

/** The cluster's own advice stays if a recovery cannot help, as with an id that was deleted. */
function explainExisting(error: KindredError): KindredError {
  if (error.metadata.why && !error.advice.includes('start an account recovery')) return error;
  return withAdvice(error, 'the account is already registered; call signIn to make this device its primary');
}
