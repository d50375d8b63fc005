// Asks the cluster whether a failure is this device's or the service's.
import type { DescEnum } from '@bufbuild/protobuf';
import type { Context } from '../context.js';
import { utf8 } from '../encoding/bytes.js';
import { describeDevice } from '../enrollment/common.js';
import { attemptOf } from '../enrollment/attempt.js';
import { type ErrorReason, hasReason, invalid, KindredError, refusalDetails } from '../errors.js';
import * as pb from '../gen/link/kindred/status/v1/status_pb.js';
import { LABEL_BYTES_MAX } from '../limits.js';
import { phaseId } from '../storage/record.js';
import { diagnoseCredentials, diagnoseLocally } from './local.js';
import { getSummary, isProxyFailure, toIncident } from './summary.js';
import type { Advice, Attempt, Cause, Diagnosis, SafeStep, ServiceStatus, Stage, Symptom } from './types.js';

const STAGES: Record<Stage, pb.Stage> = {
  open: pb.Stage.OPEN,
  scan: pb.Stage.SCAN,
  approve: pb.Stage.APPROVE,
  link: pb.Stage.LINK,
  history: pb.Stage.HISTORY,
  session: pb.Stage.SESSION,
};

/** The cluster's names for the SDK's own reasons. */
const ERRORS: Partial<Record<ErrorReason, string>> = {
  UNREACHABLE: 'NETWORK',
  TIMED_OUT: 'TIMEOUT',
  STORAGE_FAILED: 'STORAGE',
};

function errorName(symptom: Symptom): string {
  // The cluster would answer NETWORK with the advice to use another one.
  return isProxyFailure(symptom) ? 'OUTCOME_UNKNOWN' : (ERRORS[symptom.reason] ?? symptom.reason);
}

/** What keeps this device from linking or from using its session now, if anything does. */
function currentSymptom(ctx: Context): Symptom | undefined {
  const record = ctx.store.record.value;
  const { phase } = record;
  if (phase.kind === 'unlinked') return phase.failure;
  if (phase.kind === 'signed-out') return { reason: 'SIGNED_OUT', attempt: { stage: 'session' } };
  const live = ctx.live.value.phaseId === phaseId(record) ? ctx.live.value : undefined;
  const symptom = live?.retrying ?? live?.failure ?? ctx.retrying;
  if (!symptom || phase.kind === 'recovering') return symptom;
  if (phase.kind === 'pairing') return { ...symptom, attempt: attemptOf(phase, live?.pairing) };
  return { ...symptom, attempt: { stage: 'session', region: phase.homeRegion } };
}

export async function diagnose(
  ctx: Context,
  failure: Symptom | undefined,
  overrides: Attempt,
  signal: AbortSignal,
): Promise<Diagnosis> {
  // An OUTCOME_UNKNOWN at a deadline has the last refusal as its cause.
  const cause = (failure as Partial<KindredError> | undefined)?.cause;
  const symptom = cause instanceof KindredError ? cause : (failure ?? currentSymptom(ctx));
  const known = diagnoseCredentials(symptom?.reason);
  if (known) return known;
  const attempt = { ...(failure ?? symptom)?.attempt, ...overrides };
  // Apps call `link` at every start, so its failure does not show that the device has no session to keep.
  if (symptom?.reason === 'STORAGE_FAILED' && ctx.store.record.value.phase.kind === 'linked') attempt.stage = 'session';
  const report = toReport(ctx, symptom, attempt);
  let summary: ServiceStatus | undefined;
  try {
    summary = await getSummary(ctx, signal).catch((error: unknown) => {
      // The gateway's allow list may have Diagnose alone.
      if (hasReason(error, 'CALLER_NOT_ALLOWED')) return undefined;
      throw error;
    });
    const clockOffsetMs = summary?.clockAheadMs === undefined ? undefined : BigInt(summary.clockAheadMs);
    const reply = await ctx.gateway.once(pb.Status.method.diagnose, { ...report, clockOffsetMs }, signal);
    return { ...toDiagnosis(reply), clockAheadMs: summary?.clockAheadMs };
  } catch (error) {
    if (!(error instanceof KindredError) || error.reason === 'CLOSED') throw error;
    const local = await diagnoseLocally(ctx, symptom, error, signal);
    return { ...local, incidents: summary?.incidents ?? [], clockAheadMs: summary?.clockAheadMs };
  }
}

function toReport(ctx: Context, symptom: Symptom | undefined, attempt: Attempt) {
  const { phase } = ctx.store.record.value;
  const ownHome = phase.kind === 'linked' || phase.kind === 'signed-out' ? phase.homeRegion : undefined;
  const { stage, region = '', homeRegion = ownHome ?? '', approverPlatform = '', approverAppVersion = '' } = attempt;
  const parties = { region, homeRegion, approverPlatform, approverAppVersion };
  if (stage !== undefined && !Object.hasOwn(STAGES, stage)) throw invalid('stage', Object.keys(STAGES).join(', '));
  const error = symptom ? errorName(symptom) : '';
  for (const [field, text] of Object.entries({ ...parties, reason: error })) {
    if (typeof text === 'string' && utf8(text).length <= LABEL_BYTES_MAX) continue;
    throw invalid(field, `text of at most ${LABEL_BYTES_MAX} bytes`);
  }
  const { scope, policyVersion = attempt.policyVersion } = refusalDetails(symptom?.metadata ?? {});
  if (policyVersion !== undefined && !(Number.isSafeInteger(policyVersion) && policyVersion >= 0)) {
    throw invalid('policyVersion', 'a whole number');
  }
  const device = describeDevice(ctx, attempt);
  // The cluster counts an empty value as `unknown`, but takes an empty value in a report to mean any.
  const label = (value: string) => (value === '' && stage !== 'scan' ? 'unknown' : value);
  const [platform, appVersion] = [label(device.platform), label(device.appVersion)];
  const policy = policyVersion === undefined ? undefined : BigInt(policyVersion);
  return { stage: stage && STAGES[stage], error, ...parties, platform, appVersion, scope, policyVersion: policy };
}

function toDiagnosis(reply: pb.DiagnoseReply): Diagnosis {
  // A newer cluster may send values that this SDK has no name for.
  const nameOf = ({ value }: DescEnum, number: number) => (number ? value[number]?.localName : undefined);
  return {
    cause: (nameOf(pb.CauseSchema, reply.cause) ?? 'UNKNOWN') as Cause,
    subject: reply.subject || undefined,
    device: reply.device === 'companion' || reply.device === 'approver' ? reply.device : undefined,
    advice: reply.advice.flatMap((value) => nameOf(pb.AdviceSchema, value) ?? []) as Advice[],
    steps: reply.steps.flatMap((value) => nameOf(pb.SafeStepSchema, value) ?? []) as SafeStep[],
    message: reply.message,
    evidence: reply.evidence.map(({ dimension, value, score, ...counts }) => ({
      dimension,
      value,
      attempts: Number(counts.attempts),
      failures: Number(counts.failures),
      otherAttempts: Number(counts.otherAttempts),
      otherFailures: Number(counts.otherFailures),
      score,
    })),
    incidents: reply.incidents.map(toIncident),
    partial: reply.isPartial,
    source: 'server',
  };
}
