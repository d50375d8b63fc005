// What linking, registration and recovery have in common.
import { Scope } from '../concurrency/abort.js';
import type { Context } from '../context.js';
import { utf8 } from '../encoding/bytes.js';
import { fromFailure, invalid, KindredError, toFailure, withAdvice } from '../errors.js';
import { browserName } from '../labels/browser-name.js';
import { ACCOUNT_BYTES_MAX, LABEL_BYTES_MAX, LIFETIME_MS_MAX, LIFETIME_MS_MIN, NAME_BYTES_MAX } from '../limits.js';
import { defaultPlatform } from '../platform.js';
import { type DeviceRecord, type LinkedPhase, type PairingPhase, phaseId } from '../storage/record.js';
import type { RecoveringPhase } from '../storage/record.js';
import type { DeviceDescription } from '../types.js';

export function checkAccount(account: string): void {
  if (typeof account !== 'string' || !account || utf8(account).length > ACCOUNT_BYTES_MAX) {
    throw invalid('account', `text of 1 to ${ACCOUNT_BYTES_MAX} bytes`);
  }
}

export function checkEndCompanions(value: boolean | undefined): boolean | undefined {
  if (value !== undefined && value !== null && typeof value !== 'boolean') {
    throw invalid('endCompanions', 'true or false');
  }
  return value;
}

/** Returns the wire's 0 for no limit. A caller's 0 is refused, because it may mean that no time is left. */
export function checkLifetime(ms?: number): number {
  if (ms === undefined) return 0;
  if (Number.isInteger(ms) && ms >= LIFETIME_MS_MIN && ms <= LIFETIME_MS_MAX) return ms;
  throw invalid('lifetimeMs', 'a whole number of ms, from 1 s to 365 days');
}

export function describeDevice(ctx: Context, override?: Partial<DeviceDescription>): DeviceDescription {
  const field = (name: keyof DeviceDescription, fallback: string, bytesMax: number) => {
    const text = override?.[name] ?? ctx.options.device?.[name] ?? fallback;
    if (typeof text === 'string' && utf8(text).length <= bytesMax) return text;
    throw invalid(`device.${name}`, `text of at most ${bytesMax} bytes`);
  };
  return {
    name: field('name', defaultPlatform() === 'web' ? browserName() : '', NAME_BYTES_MAX),
    platform: field('platform', defaultPlatform(), LABEL_BYTES_MAX),
    appVersion: field('appVersion', '', LABEL_BYTES_MAX),
  };
}

export function ownerHeaders(ownerToken?: string): HeadersInit | undefined {
  if (!ownerToken) return undefined;
  const jwt = ownerToken.trim();
  if (!/^[\x21-\x7e]+$/.test(jwt)) throw invalid('ownerToken', 'a JWT in compact form');
  return { Authorization: `Bearer ${jwt}` };
}

/** Rethrows an error. The cluster's "sign in again" would read as advice to repeat `signIn` with the same login. */
export function explainLogin(ownerToken?: string): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof KindredError) || error.retryable || error.metadata.credential !== 'owner_token') throw error;
    if (!ownerToken) throw withAdvice(error, "the gateway needs the user's login; pass its JWT as ownerToken");
    throw withAdvice(error, `the login was refused (${error.advice}); have the user log in again for a new ownerToken`);
  };
}

/** Runs a step that starts or ends an enrollment. Only one runs at a time, in all tabs. */
export function enroll<T>(ctx: Context, signal: AbortSignal, step: (record: DeviceRecord) => Promise<T>): Promise<T> {
  // A step cannot be taken over from a frozen tab, so the wait has a deadline even in a call that has none.
  const run = async () => step(await ctx.store.reload());
  return new Scope([signal], ctx.timeoutMs).run((wait) => ctx.store.exclusive('enrollment', wait, run));
}

export async function withKey(ctx: Context, record: DeviceRecord): Promise<DeviceRecord> {
  return record.key ? record : { ...record, key: await ctx.generateKey() };
}

export function alreadyLinked(): KindredError {
  return new KindredError('ALREADY_LINKED', 'this device has another session; keep it, and use another storage');
}

export function linked(session: Omit<LinkedPhase, 'kind' | 'devices'>): LinkedPhase {
  return { kind: 'linked', devices: [], ...session };
}

/** Ends a pairing or recovery without a session. The key is kept. */
export async function fail(ctx: Context, phase: PairingPhase | RecoveringPhase, error: KindredError): Promise<void> {
  await ctx.store.updatePhase(phase, () => ({ kind: 'unlinked', failure: toFailure(error) }));
}

/** Waits until the leading tab has finished a pairing or recovery. Throws `superseded` if another replaced it. */
export async function outcomeOf(ctx: Context, id: string, superseded: KindredError, signal: AbortSignal) {
  const { phase } = await ctx.store.record.until((record) => phaseId(record) !== id, signal);
  if (phase.kind === 'linked') return phase;
  throw phase.kind === 'unlinked' && phase.failure ? fromFailure(phase.failure) : superseded;
}
