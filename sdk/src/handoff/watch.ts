import { firstOf } from '../concurrency/abort.js';
import { share } from '../concurrency/share.js';
import { argumentsOf } from '../encoding/arguments.js';
import { fromHex } from '../encoding/bytes.js';
import type { KindredError } from '../errors.js';
import { Handoff } from '../gen/kindred/handoff/v1/handoff_pb.js';
import { Backoff } from '../rpc/backoff.js';
import { sessionCall } from '../session/calls.js';
import type { Identity } from '../session/identity.js';
import { phaseId } from '../storage/record.js';
import { type HandoffStatus, hasEnded, merge, type Stall, toStatus, unknownStatus } from './status.js';

/** A stream that is back within this time, as after a leader change, is not reported as a stall. */
const OUTAGE_MS = 2_000;

/** Reports a handoff's status until the signal aborts or the session ends. All tabs share one stream. */
export function followHandoff(
  me: Identity,
  companion: string,
  report: (status: HandoffStatus) => void,
  signal: AbortSignal,
): Promise<never> {
  const { store } = me.ctx;
  const follow = async (signal: AbortSignal) => {
    const name = store.sharedName(`handoff/${me.id}/${companion}`);
    const backoff = new Backoff();
    // The stream ends with its attempt, which may be an earlier one than the caller is waiting for.
    for (;;) {
      await share<HandoffStatus>(name, signal, (publish, signal) => stream(me, companion, publish, signal), report);
      await backoff.wait(signal);
    }
  };
  const throwOnSignOut = async (signal: AbortSignal) => {
    for (;;) {
      await store.record.until((record) => phaseId(record) !== me.id, signal);
      me.checkLive();
    }
  };
  return firstOf(signal, [follow, throwOnSignOut]);
}

async function stream(me: Identity, id: string, publish: (status: HandoffStatus) => void, signal: AbortSignal) {
  const companion = fromHex(id);
  const call = sessionCall(me, Handoff.method.watchHandoff, {
    args: argumentsOf.session(me.account, companion),
    message: (proof) => ({ proof, companion, homeRegion: me.homeRegion }),
  });
  let status = unknownStatus(id);
  let failingSinceMs: number | undefined;
  // An unreachable server cannot report its own stall.
  const onRetry = (error: KindredError) => {
    const silentMs = Math.round(performance.now() - (failingSinceMs ??= performance.now()));
    if (silentMs >= OUTAGE_MS) publish({ ...status, stall: serverStall(error, silentMs) });
  };
  for await (const reply of me.ctx.gateway.watch(call, signal, { onRetry })) {
    failingSinceMs = undefined;
    status = merge(status, toStatus(reply.status));
    publish(status);
    if (hasEnded(status)) return;
  }
}

function serverStall({ reason, message }: KindredError, silentMs: number): Stall {
  const problem = reason === 'UNREACHABLE' ? 'cannot be reached' : `is unavailable (${message})`;
  const advice = `The service ${problem}. The transfer continues when it is back; do not link again.`;
  return { owner: 'server', nextStep: 'wait-for-server', advice, silentMs };
}
