// An API's latest DPoP nonce outlasts the page, so that the tab's next page needs no round trip to get one.

/** Servers accept a nonce for five minutes. A stale one is worse than none if CORS hides the server's challenge. */
const AGE_MS_MAX = 240_000;
const PREFIX = 'kindred/dpop-nonce/';

/** The storage only saves time, so its failures are ignored. Node warns when it is touched. */
function withStorage<T>(use: (storage: Storage) => T): T | undefined {
  try {
    return typeof document === 'undefined' ? undefined : use(sessionStorage);
  } catch {
    return undefined;
  }
}

export function saveNonce(origin: string, nonce: string): void {
  withStorage((storage) => storage.setItem(PREFIX + origin, `${Date.now()} ${nonce}`));
}

export function savedNonce(origin: string): string | undefined {
  const [savedMs, nonce] = withStorage((storage) => storage.getItem(PREFIX + origin))?.split(' ') ?? [];
  return Math.abs(Date.now() - Number(savedMs)) < AGE_MS_MAX ? nonce : undefined;
}
