// What a device concludes when the cluster gives no diagnosis. Only a browser that is offline blames its own side.
import { abortable, Scope } from '../concurrency/abort.js';
import type { Context } from '../context.js';
import { type ErrorReason, isNamed, type KindredError } from '../errors.js';
import { defaultPlatform } from '../platform.js';
import { isOffline, isTransient } from '../rpc/status.js';
import { localDiagnosis, noDiagnosis } from './attach.js';
import { isProxyFailure, NO_GATEWAY, NO_UPSTREAM } from './summary.js';
import type { Diagnosis, SafeStep, Symptom } from './types.js';

const CORS_CHECK_MS = 3_000;
const PAGE_REFUSED =
  'This device reaches the service’s address, but the service is down or does not accept calls from this page.';

const SILENCE: ErrorReason[] = ['UNREACHABLE', 'TIMED_OUT'];
/** A code that was mistyped, or used too late or twice. */
const SLIPS: ErrorReason[] = [
  'CODE_MISMATCH',
  'TICKET_ALREADY_USED',
  'TICKET_CANCELLED',
  'TICKET_EXPIRED',
  'TICKET_LOCKED',
  'TICKET_NOT_FOUND',
];
/** These limits are no evidence against either side: a gateway that does not trust its proxy sees one address. */
const CALLER_SCOPES = ['account', 'address', 'device'];

/** For the failures whose cause only the device knows. The cluster's figures would advise it to wait. */
export function diagnoseCredentials(reason: ErrorReason | undefined): Diagnosis | undefined {
  if (reason === 'SESSION_LOST') {
    const message = 'The service no longer knows this device. Link it, or sign in again.';
    return { ...localDiagnosis('LOCAL_STATE', message, []), advice: ['RELINK'] };
  }
  if (reason !== 'CLUSTER_MISMATCH') return undefined;
  const message = 'This device was set up for another service. Start over only if that service no longer exists.';
  return { ...localDiagnosis('UNKNOWN', message, []), advice: ['KEEP_SESSION'] };
}

/** `error` is the failure of the diagnosis itself. It counts only if the symptom is mere silence. */
export async function diagnoseLocally(
  ctx: Context,
  symptom: Symptom | undefined,
  error: KindredError,
  signal: AbortSignal,
): Promise<Diagnosis> {
  if (symptom && !SILENCE.includes(symptom.reason)) return diagnoseRefusal(symptom);
  if (error.retryable && !SILENCE.includes(error.reason)) return diagnoseRefusal(error);
  if (error.reason !== 'UNREACHABLE') return localDiagnosis('UNKNOWN', 'The service gave no diagnosis.', ['REFRESH']);
  const server = (message: string) => localDiagnosis('SERVER', message, []);
  const unknown = (message: string) => localDiagnosis('UNKNOWN', message, safeSteps(ctx));
  const httpStatus = error.metadata.http_status;
  if (isProxyFailure(error)) return server(NO_UPSTREAM);
  if (httpStatus) return unknown(`Something other than the service answered, with HTTP ${httpStatus}.`);
  if (isOffline()) return noDiagnosis();
  return (await isCorsRefusal(ctx, error, signal)) ? server(PAGE_REFUSED) : unknown(NO_GATEWAY);
}

/** A refusal names its own cause, which no other network, browser or clock would change. */
function diagnoseRefusal({ reason, advice, metadata }: Symptom): Diagnosis {
  const message = advice ? `${reason}: ${advice}` : reason;
  const diagnosis = localDiagnosis('UNKNOWN', `The call failed (${message}).`, []);
  if (!isTransient(reason)) {
    return { ...diagnosis, cause: SLIPS.includes(reason) ? 'LOCAL_STATE' : 'UNKNOWN', advice: ['KEEP_SESSION'] };
  }
  return CALLER_SCOPES.includes(metadata?.scope ?? '') ? diagnosis : { ...diagnosis, cause: 'SERVER' };
}

function safeSteps({ options }: Context): SafeStep[] {
  const isBrowser = defaultPlatform() === 'web' || options.device?.platform === 'web';
  const browserSteps: SafeStep[] = isBrowser ? ['OTHER_BROWSER', 'PRIVATE_WINDOW'] : [];
  return ['REFRESH', ...browserSteps, 'CHECK_CLOCK', 'OTHER_NETWORK'];
}

/**
 * A page gets the same TypeError for a broken network and for a response without CORS headers, such as the refusal of
 * its origin or a proxy's error page. Only in the second case does a request pass without CORS and then fail with it.
 */
async function isCorsRefusal(ctx: Context, error: KindredError, signal: AbortSignal): Promise<boolean> {
  const url = `${ctx.gateway.url}/status`;
  if (typeof location === 'undefined' || location.origin === new URL(url).origin) return false;
  if (!isNamed(error.cause, 'TypeError')) return false;
  const compare = async (signal: AbortSignal) => {
    const request = { method: 'HEAD', credentials: 'omit', cache: 'no-store', signal } as const;
    const send = (mode: RequestMode) => abortable(signal, () => ctx.fetch(url, { ...request, mode }));
    await send('no-cors');
    return isNamed(await send('cors').catch((error: unknown) => error), 'TypeError');
  };
  return new Scope([signal], CORS_CHECK_MS).run(compare).catch(() => false);
}
