// Adds this device to an account as a companion, after the app's own login.
import { Scope } from '../concurrency/abort.js';
import type { Context } from '../context.js';
import { publicKeyOf } from '../crypto/keys.js';
import { argumentsOf } from '../encoding/arguments.js';
import { hex, randomId, utf8 } from '../encoding/bytes.js';
import { hasReason, KindredError } from '../errors.js';
import { Logins } from '../gen/kindred/account/v1/logins_pb.js';
import { fromDescription } from '../session/convert.js';
import { sessionLost } from '../session/lost.js';
import type { DeviceRecord, LinkedPhase, PairingPhase } from '../storage/record.js';
import type { JoinOptions } from '../types.js';
import { alreadyLinked, checkLifetime, describeDevice, enroll, linked, ownerHeaders } from './common.js';
import { withKey } from './common.js';
import { cancelPairing, continues, newPairing } from './link.js';

/** How long a joined device waits for the account's first listing. The session is usable without it. */
const LISTING_WAIT_MS = 5_000;

type Request = JoinOptions & { needsPrimary: boolean };

/** Returns the session, or the pairing to wait for if a sibling must approve. */
export function startJoin(ctx: Context, request: Request, signal: AbortSignal): Promise<LinkedPhase | PairingPhase> {
  const approval = { ...newPairing(ctx, request), isForJoin: true };
  return enroll(ctx, signal, async (record) => {
    const earlier = record.phase;
    if (earlier.kind === 'pairing' && earlier.isForJoin && continues(earlier, approval, request)) return earlier;
    const { phase, key } = await cancelPairing(ctx, record, signal);
    if (phase.kind === 'linked') {
      if (phase.account === hex(utf8(request.account))) return phase;
      throw alreadyLinked();
    }
    await ctx.store.update((record) => withKey(ctx, record));
    const attempt = () => sendJoin(ctx, request, signal);
    const session = await attempt().catch(async (error: unknown) => {
      if (!key || !hasReason(error, 'SIGNED_OUT')) throw error;
      // An earlier call lost its reply, and that session has ended. The cluster judges whether the login is new enough.
      const next = await ctx.generateKey();
      await ctx.store.update((record) => ({ ...record, key: next, phase: { kind: 'unlinked' } }));
      return attempt();
    });
    await ctx.store.update((record) => {
      if (!session) signal.throwIfAborted();
      return { ...record, registration: undefined, phase: session ?? approval };
    });
    return session ?? approval;
  });
}

/** Returns undefined if a sibling must approve. Join is idempotent by device key, so no request id is stored. */
async function sendJoin(ctx: Context, request: Request, signal: AbortSignal): Promise<LinkedPhase | undefined> {
  const account = utf8(request.account);
  const device = describeDevice(ctx, request.device);
  const lifetimeMs = checkLifetime(request.lifetimeMs ?? ctx.store.storage.sessionLifetimeMs);
  const signer = { key: ctx.key, account, requestId: randomId() };
  const deviceKey = publicKeyOf(signer.key);
  const fields = { deviceKey, sessionLifetimeMs: BigInt(lifetimeMs), needsPrimary: request.needsPrimary };
  const call = ctx.proofs.call(Logins.method.join, {
    topic: 'account',
    signer: () => signer,
    args: argumentsOf.join(account, deviceKey, device, lifetimeMs),
    message: (proof) => ({ proof, device: fromDescription(device), ...fields }),
    headers: ownerHeaders(request.ownerToken),
  });
  const companion = { account: hex(account), role: 'companion' as const };
  try {
    const { session, homeRegion, authEpoch } = await ctx.gateway.unary(call, signal);
    return linked({ ...companion, id: hex(session), joined: true, homeRegion, authEpoch: String(authEpoch) });
  } catch (error) {
    if (!(error instanceof KindredError)) throw error;
    const { join, session } = error.metadata;
    if (error.reason === 'STEP_UP_REQUIRED' && join === 'approval') return undefined;
    // The device missed the outcome of a link or a sign-in. The account's listing will correct the role.
    if (error.reason === 'DEVICE_KEY_ALREADY_LINKED' && session) return linked({ ...companion, id: session });
    throw error;
  }
}

/** Returns the session with the account's name and its own expiry, which only the listing has. */
export async function withListing(ctx: Context, session: LinkedPhase, signal: AbortSignal): Promise<LinkedPhase> {
  const isSettled = ({ phase }: DeviceRecord) => phase.kind !== 'linked' || phase.devices.length > 0;
  await new Scope([signal], LISTING_WAIT_MS).run((signal) => ctx.store.record.until(isSettled, signal)).catch(() => {});
  const { phase, lost } = ctx.store.record.value;
  if (lost) throw sessionLost(lost.phase);
  return phase.kind === 'linked' && phase.id === session.id ? phase : session;
}
