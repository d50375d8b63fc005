// The accounts whose earlier tokens must be renewed, after a lock or a sign-out that follows a restore.
import type { TokenFloor } from '../backend/feed-lines.js';
import { parseSubject, type Token } from './token.js';
import { badToken, type Refusal, type Session } from './verdict.js';

/** Times are on the monotonic clock. */
export class TokenFloors {
  readonly #enforcesLocks: boolean;
  readonly #floors = new Map<string, { epoch: number; untilMs: number }>();
  /** The epoch of the token with which each session was checked. */
  readonly #epochs = new WeakMap<Session, number>();

  constructor(enforcesLocks: boolean) {
    this.#enforcesLocks = enforcesLocks;
  }

  raise({ sub, auth_epoch, lock, keep_ms }: TokenFloor, nowMs: number): void {
    const account = parseSubject(sub);
    if (account === undefined || (lock && !this.#enforcesLocks)) return;
    const { epoch = 0, untilMs = 0 } = this.#floors.get(account) ?? {};
    this.#floors.set(account, { epoch: Math.max(epoch, auth_epoch), untilMs: Math.max(untilMs, nowMs + keep_ms) });
  }

  check({ session, epoch }: Token): Refusal | undefined {
    this.#epochs.set(session, epoch);
    return this.refusalOf(session);
  }

  refusalOf(session: Session): Refusal | undefined {
    const floor = this.#floors.get(session.account);
    // The app's copy of a session has passed the present floor, and no later one.
    if (!this.#epochs.has(session)) this.#epochs.set(session, floor?.epoch ?? 0);
    return floor && this.#epochs.get(session)! < floor.epoch ? badToken('TOKEN_EPOCH') : undefined;
  }

  sweep(nowMs: number): void {
    for (const [account, { untilMs }] of this.#floors) if (untilMs <= nowMs) this.#floors.delete(account);
  }
}
