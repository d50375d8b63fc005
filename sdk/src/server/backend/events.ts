import { Scope } from '../../concurrency/abort.js';
import { KindredError } from '../../errors.js';
import type { JsonObject } from '../json.js';
import type { KindredEvent } from './event-types.js';
import { Reconnects } from './reconnects.js';
import type { Transport } from './transport.js';

/** Where {@link KindredServer.events} starts, and how it reports its position. */
export interface EventStreamOptions {
  /** Resumes after the events that this cursor covers. Null and the empty string count as none. */
  cursor?: string | null;
  /** Without a cursor: starts at this Unix time. The default is the start of the loop. */
  sinceMs?: number;
  /** Called with each new cursor, once the loop has handled the events that it covers. Store it here. */
  onCursor?: (cursor: string) => unknown;
  /** Ends the loop, as closing the server does. */
  signal?: AbortSignal;
}

/** The events of the whole cluster, at least once each. It reconnects, and throws only if retrying cannot help. */
export interface EventStream extends AsyncIterable<KindredEvent> {
  /** Covers only events that the loop has handled. */
  readonly cursor: string | undefined;
}

export function eventStream(
  transport: Transport,
  options: EventStreamOptions,
  lifetime: AbortSignal,
  onError: (error: KindredError) => void,
): EventStream {
  let cursor = options.cursor || undefined;

  async function* lines(signal: AbortSignal): AsyncGenerator<JsonObject> {
    const startedMs = Date.now();
    const reported = new Map<string, string>();
    const reconnects = new Reconnects();
    let { sinceMs } = options;
    // Each response comes from the next node, because one that is cut off sends checkpoints as if nothing happened.
    for (let index = 0; !signal.aborted; index++) {
      const url = transport.url(index);
      let hasNews = false;
      reconnects.onRequest();
      try {
        for await (const line of transport.stream(url, 'events', cursor ? { cursor } : { since_ms: sinceMs }, signal)) {
          if (signal.aborted) return;
          hasNews ||= line.type !== 'checkpoint';
          reported.delete(url);
          yield line;
        }
        await reconnects.afterEnd(hasNews, signal);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof KindredError) || !error.retryable) throw error;
        if (reported.get(url) !== error.message) onError(error);
        reported.set(url, error.message);
        // The node's present has moved on by the time of the next attempt.
        sinceMs ??= startedMs;
        await reconnects.afterFailure(signal, error.retryAfterMs);
      }
    }
  }

  return {
    get cursor() {
      return cursor;
    },
    async *[Symbol.asyncIterator]() {
      const scope = new Scope([lifetime, options.signal]);
      try {
        for await (const line of lines(scope.signal)) {
          if (line.type !== 'checkpoint') yield line as KindredEvent;
          else if (line.cursor !== cursor) {
            cursor = line.cursor as string;
            await options.onCursor?.(cursor);
          }
        }
      } finally {
        scope.end();
      }
    },
  };
}
