// Gives a failed call its `error.diagnosis`. The diagnosis itself may be loaded on demand.
import type { Context } from '../context.js';
import { type ErrorReason, KindredError } from '../errors.js';
import { isOffline } from '../rpc/status.js';
import type { Advice, Attempt, Cause, Diagnosis, SafeStep, Symptom } from './types.js';

/** A person's decision or typing mistake, or a wrong use of the SDK. The error says all there is to say. */
const SELF_EXPLANATORY: ErrorReason[] = [
  'TICKET_CANCELLED',
  'TICKET_DENIED',
  'CODE_MISMATCH',
  'QUARANTINED_ACTOR',
  'INVALID_REQUEST',
  'CLOSED',
  'NOT_LINKED',
  'ALREADY_LINKED',
  'CLUSTER_MISMATCH',
  'UNSUPPORTED',
  'SIGNER_FAILED',
];

export function needsDiagnosis(error: unknown): error is KindredError {
  return error instanceof KindredError && !SELF_EXPLANATORY.includes(error.reason);
}

/** Starts the diagnosis of a failed link, attaches it to the error, and returns that error at once. */
export function withDiagnosis(ctx: Context, error: unknown, attempt: Attempt, symptom?: Symptom): unknown {
  if (!needsDiagnosis(error) || error.diagnosis) return error;
  error.attempt ??= attempt;
  const diagnose = (signal: AbortSignal) => ctx.parts.diagnose(ctx, symptom ?? error, { ...error.attempt }, signal);
  error.diagnosis = ctx.run(undefined, diagnose).catch(noDiagnosis);
  return error;
}

export function localDiagnosis(cause: Cause, message: string, steps: SafeStep[], advice: Advice = 'WAIT'): Diagnosis {
  return {
    cause,
    message,
    advice: ['KEEP_SESSION', advice],
    steps,
    source: 'local',
    evidence: [],
    incidents: [],
    partial: true,
  };
}

export function noDiagnosis(): Diagnosis {
  if (isOffline())
    return localDiagnosis('LOCAL_NETWORK', 'This device is offline.', ['OTHER_NETWORK'], 'SWITCH_NETWORK');
  return localDiagnosis('UNKNOWN', 'The service gave no diagnosis.', ['REFRESH']);
}
