import { withLock } from './locks.js';

type Message<T> = { kind: 'join' } | { kind: 'value'; value: T };

/**
 * Runs one producer for all tabs that use `name`. The tab that holds the lock produces, and every tab receives the
 * values, starting with the latest. When that tab leaves or closes, the next one takes over.
 *
 * Returns when this tab's own producer does.
 */
export async function share<T>(
  name: string,
  signal: AbortSignal,
  produce: (publish: (value: T) => void) => Promise<void>,
  receive: (value: T) => void,
): Promise<void> {
  const channel = new BroadcastChannel(name);
  let published: Message<T> | undefined;
  channel.onmessage = ({ data }: MessageEvent<Message<T>>) => {
    if (data.kind === 'join' && published) channel.postMessage(published);
    // Once this tab produces, a value from another is a late one from its predecessor.
    if (data.kind === 'value' && !published) receive(data.value);
  };
  const publish = (value: T) => {
    if (signal.aborted) return;
    published = { kind: 'value', value };
    channel.postMessage(published);
    receive(value);
  };
  try {
    channel.postMessage({ kind: 'join' } satisfies Message<T>);
    await withLock(name, signal, () => produce(publish));
  } finally {
    channel.close();
  }
}
