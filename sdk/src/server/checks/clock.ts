export interface Clock {
  monotonicMs(): number;
  wallMs(): number;
}

export const SYSTEM_CLOCK: Clock = { monotonicMs: () => performance.now(), wallMs: () => Date.now() };
