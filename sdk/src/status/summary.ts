// The service's own account of its state, which also gives the clock offset.
import type { Context } from '../context.js';
import { hasReason, KindredError } from '../errors.js';
import { Condition, type IncidentNotice, Status } from '../gen/link/kindred/status/v1/status_pb.js';
import type { Incident, ServiceStatus, SignOutWarning, Symptom } from './types.js';

const CONDITIONS: Partial<Record<number, ServiceStatus['linking']>> = {
  [Condition.OPERATIONAL]: 'operational',
  [Condition.DEGRADED]: 'degraded',
  [Condition.OUTAGE]: 'outage',
};

export const NO_GATEWAY = 'This device gets no answer from the service. The cause may be its network or the service.';
export const NO_UPSTREAM = 'A proxy cannot reach the service.';
const NO_CLUSTER = 'The gateway answers, but it cannot reach the service behind it.';

/** Whether a proxy has answered, so that the device's network works. */
export function isProxyFailure({ metadata }: Symptom): boolean {
  return ['500', '502', '503', '504'].includes(metadata?.http_status ?? '');
}

export function toIncident({ id, region, message }: IncidentNotice): Incident {
  return { id: String(id), region: region || undefined, message };
}

/** The server read its clock at some moment of the round trip. Taking the nearest never mistakes delay for offset. */
export function clockAheadMs(sentAt: number, receivedAt: number, serverAt: number): number {
  return Math.min(Math.max(serverAt, sentAt), receivedAt) - serverAt;
}

export async function getSummary(ctx: Context, signal: AbortSignal): Promise<ServiceStatus> {
  const sentAt = Date.now();
  const reply = await ctx.gateway.once(Status.method.getSummary, {}, signal);
  return {
    condition: CONDITIONS[reply.condition] ?? 'unknown',
    linking: CONDITIONS[reply.linking] ?? 'unknown',
    history: CONDITIONS[reply.history] ?? 'unknown',
    sessions: CONDITIONS[reply.sessions] ?? 'unknown',
    message: reply.message,
    incidents: reply.incidents.map((notice) => ({
      ...toIncident(notice),
      updates: reply.incidentUpdates
        .filter(({ incident }) => incident === notice.id)
        .map(({ wallMs, message }) => ({ postedAt: Number(wallMs), message })),
    })),
    partial: reply.isPartial,
    clockAheadMs: clockAheadMs(sentAt, Date.now(), Number(reply.serverTimeMs)),
  };
}

/** An outage is an answer here, not an error. */
export async function status(ctx: Context, signal: AbortSignal): Promise<ServiceStatus> {
  try {
    return await getSummary(ctx, signal);
  } catch (error) {
    if (!(error instanceof KindredError) || !hasReason(error, 'UNREACHABLE', 'SHARD_UNAVAILABLE')) throw error;
    const noGateway = isProxyFailure(error) ? NO_UPSTREAM : NO_GATEWAY;
    const message = error.reason === 'UNREACHABLE' ? noGateway : NO_CLUSTER;
    return { condition: 'unreachable', message, incidents: [], partial: true };
  }
}

/** A session that has ended comes back only through a new link, so any trouble with linking is a reason to wait. */
export function signOutWarning(status: ServiceStatus): SignOutWarning | undefined {
  if (['operational', 'unknown'].includes(status.condition) && status.incidents.length === 0) return undefined;
  const problem = status.condition === 'unreachable' ? status.message : 'The service has problems.';
  const message = `${problem} If you sign out now, you may not be able to link this device again soon.`;
  return { message, status };
}
