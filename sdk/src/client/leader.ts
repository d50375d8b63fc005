// The background work of a device. One tab does it for all, and the next takes over when that tab closes or
// is frozen.
import { firstOf } from '../concurrency/abort.js';
import { share } from '../concurrency/share.js';
import type { Context, LiveState, Publish } from '../context.js';
import { KindredError, messageOf, toFailure } from '../errors.js';
import { BACKOFF_MAX_MS, REFUSAL_PAUSE_MS_MAX, REFUSAL_STEP_MS } from '../limits.js';
import { Backoff } from '../rpc/backoff.js';
import type { CallObserver } from '../rpc/gateway.js';
import { type Phase, phaseId } from '../storage/record.js';

/** The leading tab's work for a phase. It is started again if it ends before the phase does. */
export type PhaseWork = (phase: Phase, publish: Publish, observer: CallObserver, signal: AbortSignal) => Promise<void>;

/** Runs until the signal aborts. */
export function leadOrFollow(ctx: Context, work: PhaseWork, signal: AbortSignal): Promise<void> {
  const lead = async (publish: (live: LiveState) => void, signal: AbortSignal) => {
    // The previous leader may have closed between a write and its announcement.
    await ctx.store.reload().catch(() => {});
    for (;;) {
      const id = phaseId(ctx.store.record.value);
      publish(ctx.live.value.phaseId === id ? ctx.live.value : { phaseId: id, connection: 'online' });
      const update: Publish = (change) => ctx.live.value.phaseId === id && publish({ ...ctx.live.value, ...change });
      await firstOf<unknown>(signal, [
        (signal) => ctx.store.record.until((record) => phaseId(record) !== id, signal),
        (signal) => keepRunning(ctx, work, update, signal),
      ]);
    }
  };
  return share<LiveState>(ctx.store.sharedName('leader'), signal, lead, (live) => ctx.live.set(live));
}

/** Repeats the current phase's work until the signal aborts. No error ends it, because none is a sign-out. */
async function keepRunning(ctx: Context, work: PhaseWork, publish: Publish, signal: AbortSignal): Promise<never> {
  const observer: CallObserver = {
    onOpen: () => publish({ connection: 'online', failure: undefined, retrying: undefined, isUnwatched: undefined }),
    onRetry: (error, retryAt) => publish({ connection: 'reconnecting', retrying: { ...toFailure(error), retryAt } }),
  };
  const backoff = new Backoff();
  let refusals = 0;
  for (;;) {
    const startedMs = performance.now();
    let retryAfterMs = 0;
    try {
      await work(ctx.store.record.value.phase, publish, observer, signal);
    } catch (thrown) {
      signal.throwIfAborted();
      const error = thrown instanceof KindredError ? thrown : new KindredError('UNSUPPORTED', messageOf(thrown));
      const change = error.retryable ? { failure: undefined } : { failure: toFailure(error), retrying: undefined };
      publish({ connection: 'reconnecting', ...change });
      retryAfterMs = error.retryAfterMs ?? 0;
      refusals = error.retryable ? 0 : refusals + 1;
    }
    if (performance.now() - startedMs > BACKOFF_MAX_MS) {
      backoff.reset();
      refusals = 0;
    }
    // The first repeat may reach another gateway. After that, somebody probably has to fix the cause.
    await backoff.wait(signal, retryAfterMs || Math.min((refusals - 1) * REFUSAL_STEP_MS, REFUSAL_PAUSE_MS_MAX));
  }
}
