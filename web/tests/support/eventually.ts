import { vi } from 'vitest';

export const WAIT_MS = 60_000;

/** Repeats `check` until it passes. Unlike `expect.poll`, this works in helpers of concurrent tests. */
export function eventually<T>(check: () => Promise<T>, timeout = WAIT_MS): Promise<T> {
  return vi.waitFor(check, { timeout, interval: 200 });
}
