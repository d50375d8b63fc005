// Background work that survives outages and runs in one tab at a time.

const RETRY_MS = 2_000;

export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => {
      clearTimeout(timer);
      reject(signal?.reason as Error);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener('abort', abort);
      resolve();
    }, ms);
    signal?.addEventListener('abort', abort, { once: true });
  });
}

/**
 * Runs `task` until it succeeds, in whichever tab holds the lock `name`. When that tab closes, the next one runs the
 * task, so it must be safe to repeat. Returns a function that stops it.
 */
export function runExclusively(name: string, task: (signal: AbortSignal) => Promise<void>): () => void {
  const controller = new AbortController();
  const { signal } = controller;
  const run = async () => {
    for (;;) {
      try {
        return await task(signal);
      } catch (error) {
        signal.throwIfAborted();
        console.warn(`${name} failed and will be retried:`, error);
        await sleep(RETRY_MS, signal);
      }
    }
  };
  navigator.locks.request(`kindred-demo/${name}`, { signal }, run).catch((error: unknown) => {
    if (!signal.aborted) throw error;
  });
  return () => controller.abort();
}
