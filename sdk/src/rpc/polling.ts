// Some proxies hold back a response until it ends, and so does React Native's `fetch`. A watch then asks the gateway
// for short streams.
import type { DescMethod } from '@bufbuild/protobuf';

/** A watch that begins with an event has been held back if that takes longer. */
const FIRST_EVENT_MS = 4_000;
/** The least that the gateway grants. */
const SHORTEST_STREAM_MS = 1_000;
const SHORT_STREAM_MS = 2_000;
/** An idle device polls with this length. It is below the deadline of an attempt. */
const ACCOUNT_STREAM_MS = 7_000;
/** After this time, whole streams are tried again. */
const POLLING_MS = 600_000;

/** The progress of one attempt to watch, on the monotonic clock. */
export interface StreamTimes {
  openedMs?: number;
  firstEventMs?: number;
}

export class Polling {
  #untilMs = 0;
  #holdsHeaders = false;

  /** The length of the stream to ask for, or undefined for an endless one. `isResumed` is false after a failure. */
  streamMs(method: DescMethod, canStream: boolean, isResumed: boolean): number | undefined {
    if (canStream && performance.now() >= this.#untilMs) return undefined;
    // Only the end of the first stream shows that the device is online, and what is pending.
    if (!canStream && !isResumed) return SHORTEST_STREAM_MS;
    return beginsWithEvent(method) ? SHORT_STREAM_MS : ACCOUNT_STREAM_MS;
  }

  /** The deadline for the first event of an endless stream, if it has one. */
  firstEventMs(method: DescMethod): number | undefined {
    return beginsWithEvent(method) ? FIRST_EVENT_MS : undefined;
  }

  /** An endless stream has timed out. Every watch has an event before that, unless something holds it back. */
  timedOut({ openedMs, firstEventMs }: StreamTimes): void {
    if (firstEventMs !== undefined) return;
    this.#untilMs = performance.now() + POLLING_MS;
    this.#holdsHeaders = openedMs === undefined;
  }

  /** A short stream has ended. If its start arrived well before its end, the cause was an outage and not a proxy. */
  ended({ openedMs, firstEventMs }: StreamTimes, streamMs: number): void {
    const startedMs = this.#holdsHeaders ? openedMs : firstEventMs;
    if (performance.now() - (startedMs ?? Infinity) > streamMs / 2) this.#untilMs = 0;
  }
}

function beginsWithEvent(method: DescMethod): boolean {
  return method.name !== 'WatchAccount';
}
