// Background work that survives outages and runs in one tab at a time.

const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 10_000;

type Task = (signal: AbortSignal) => Promise<void>;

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
 * Runs `task` until it succeeds, in whichever tab holds the lock `name`. When that tab closes or freezes, the next one
 * runs the task, so it must be safe to repeat. Returns a function that stops it.
 *
 * A tab that stops without a `freeze` event keeps the lock. Put the session or ticket in `name`, so that such a tab
 * cannot block the next one's work.
 */
export function runExclusively(name: string, task: Task): () => void {
  const listening = new AbortController();
  let stop = runUnderLock(name, task);
  document.addEventListener('freeze', () => stop(), { signal: listening.signal });
  document.addEventListener('resume', () => (stop = runUnderLock(name, task)), { signal: listening.signal });
  return () => {
    listening.abort();
    stop();
  };
}

function runUnderLock(name: string, task: Task): () => void {
  const controller = new AbortController();
  const { signal } = controller;
  const run = async () => {
    for (let delayMs = RETRY_MS_MIN; ; delayMs = Math.min(2 * delayMs, RETRY_MS_MAX)) {
      try {
        return await task(signal);
      } catch (error) {
        signal.throwIfAborted();
        console.warn(`${name} failed and will be retried:`, error);
        await sleep(delayMs * (1 + Math.random()), signal);
      }
    }
  };
  // A task cannot wind down in a frozen tab, so the lock does not wait for it.
  const stopped = new Promise((resolve) => signal.addEventListener('abort', resolve));
  navigator.locks
    .request(`kindred-demo/${name}`, { signal }, () => Promise.race([run(), stopped]))
    .catch((error: unknown) => {
      if (!signal.aborted) throw error;
    });
  return () => controller.abort();
}
