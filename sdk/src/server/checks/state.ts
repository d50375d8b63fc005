// The keys and revocations that tokens are checked against, and the verdict rules of docs/reference/tokens.md.
import type { KeyObject } from 'node:crypto';
import type { JWK } from 'jose';
import type { Checkpoint, FeedLine } from '../backend/feed-lines.js';
import { CACHED_DEVICES, EXPIRY_LEEWAY_S, FAIL_STATIC_MS, KEYS_CURRENT_MS } from '../limits.js';
import type { Clock } from './clock.js';
import { Floors } from './floors.js';
import { importKey } from './jws.js';
import { NonceSource } from './nonce-source.js';
import { Recent } from './recent.js';
import { type Grant, type KeySet, parseSubject, verifyToken } from './token.js';
import {
  badToken,
  isRefusal,
  type Outcome,
  type Refusal,
  type Session,
  signedOut,
  SUSPENDED,
  UNDETERMINED,
  undetermined,
} from './verdict.js';

/** How often expired revocations and suspensions are removed. */
const SWEEP_INTERVAL_MS = 600_000;

/** Times are on the monotonic clock. The local wall clock is never used. */
export class SessionState {
  readonly nonceSource: NonceSource;
  readonly #clock: Clock;
  readonly #enforcesLocks: boolean;
  /** The epochs of accounts, after a lock and after a sign-out that follows a restore. */
  readonly #lockFloors = new Floors();
  readonly #restoreFloors = new Floors();
  /** The key generations of sessions. */
  readonly #keyFloors = new Floors();
  /** From the token with which each session was checked. */
  readonly #grants = new WeakMap<Session, Grant>();
  readonly #revoked = new Map<string, { reason: string; untilMs: number }>();
  /** For each session, when each source's notice ends. */
  readonly #suspended = new Map<string, Map<number, number>>();
  #keys?: KeySet;
  /** Every new stream repeats the keys, and that must not empty their cache. */
  #keysSource = '';
  /** The time up to which the revocations of all shards are complete. */
  #completeMs = -Infinity;
  /** The same for single regions, until all shards have reported. */
  readonly #regionCompleteMs = new Map<string, number>();
  /** The same for the most current shard: in effect, the last contact with the cluster. */
  #lastContactMs = -Infinity;
  /** The nodes' wall clock minus the monotonic clock. */
  #wallOffsetMs = 0;
  #sweptMs = -Infinity;
  /** How long after the last contact sessions are accepted. */
  #trustMs = FAIL_STATIC_MS;

  constructor(clock: Clock, enforcesLocks = true) {
    this.#enforcesLocks = enforcesLocks;
    this.#clock = clock;
    this.nonceSource = new NonceSource(clock);
  }

  /** Whether the sessions of at least one region are accepted. */
  get isReady(): boolean {
    return this.#keys !== undefined && this.#contactAgeMs < this.#trustMs;
  }

  /** The age of the least current revocations in use. */
  get ageMs(): number | undefined {
    const completeMs =
      this.#regionCompleteMs.size > 0 ? Math.min(...this.#regionCompleteMs.values()) : this.#completeMs;
    return completeMs > -Infinity ? Math.round(this.#clock.monotonicMs() - completeMs) : undefined;
  }

  /** If `holder` is given, the token must be bound to the key with that thumbprint. */
  check(text: string, holder?: string): Outcome {
    const keys = this.#keys;
    if (!keys || this.#lastContactMs === -Infinity) return UNDETERMINED;
    const token = verifyToken(text, keys);
    if (isRefusal(token)) {
      return token.reason === 'TOKEN_KEY' && this.#contactAgeMs > KEYS_CURRENT_MS ? UNDETERMINED : token;
    }
    if (holder !== undefined && holder !== token.holder) return badToken('TOKEN_HOLDER');
    // The app may change the object that it gets.
    const session = { ...token.session };
    this.#grants.set(session, token.grant);
    const refusal = this.refusalOf(session);
    if (refusal) return refusal;
    const completeMs = this.#regionCompleteMs.get(token.region) ?? this.#completeMs;
    if (completeMs === -Infinity) return undetermined(`the revocations of region ${token.region} are missing`);
    // A token is stale only if it had expired while its home shard could still renew it.
    const syncedMs = Math.max(completeMs, this.#clock.monotonicMs() - FAIL_STATIC_MS) + this.#wallOffsetMs;
    const isExpired = syncedMs >= (token.expiresS + EXPIRY_LEEWAY_S) * 1_000;
    return isExpired ? badToken('TOKEN_EXPIRED') : { verdict: 'VALID', session };
  }

  /** Why a session is not accepted now. A stream or socket may outlive the `exp` of its token, so that is ignored. */
  refusalOf(session: Session): Refusal | undefined {
    const { id, account } = session;
    const { epoch, keyGeneration, kid } = this.#grantOf(session);
    const revoked = this.#revoked.get(id);
    if (revoked) return signedOut(revoked.reason);
    if (this.#isSuspended(id)) return SUSPENDED;
    if (this.lifetimeLeftMs(session) <= 0) return badToken('TOKEN_EXPIRED');
    if (!this.isReady) return UNDETERMINED;
    if (kid !== undefined && !this.#keys?.keys.has(kid)) return badToken('TOKEN_KEY');
    if (keyGeneration < this.#keyFloors.of(id)) return badToken('TOKEN_ROTATED');
    return epoch < this.#lowestEpoch(account) ? badToken('TOKEN_EPOCH') : undefined;
  }

  /** By the node's clock, which is estimated during an outage. Infinity for a session without a lifetime. */
  lifetimeLeftMs(session: Session): number {
    return this.#grantOf(session).endS * 1_000 - (this.#clock.monotonicMs() + this.#wallOffsetMs);
  }

  wasLocked(account: string): boolean {
    return this.#lockFloors.of(account) > 0;
  }

  async apply(line: FeedLine): Promise<void> {
    const nowMs = this.#clock.monotonicMs();
    switch (line.type) {
      case 'keys':
        return this.#replaceKeys(line.issuer, line.keys);
      case 'revoked':
        for (const { id, reason, keep_ms } of line.sessions) {
          this.#revoked.set(id, { reason, untilMs: Math.max(nowMs + keep_ms, this.#revoked.get(id)?.untilMs ?? 0) });
        }
        return;
      case 'suspended':
        for (const { id, keep_ms } of line.sessions) {
          const notices = this.#suspended.get(id) ?? new Map<number, number>();
          this.#suspended.set(id, notices.set(line.source, nowMs + keep_ms));
        }
        return;
      case 'token_floors':
        for (const { sub, auth_epoch, lock, keep_ms } of line.accounts) {
          const account = parseSubject(sub);
          const floors = lock ? this.#lockFloors : this.#restoreFloors;
          if (account !== undefined) floors.raise(account, auth_epoch, nowMs + keep_ms);
        }
        return;
      case 'key_floors':
        for (const { id, key_generation, keep_ms } of line.sessions) {
          this.#keyFloors.raise(id, key_generation, nowMs + keep_ms);
        }
        return;
      case 'checkpoint':
        return this.#applyCheckpoint(line, nowMs);
    }
  }

  /** Shortens the fail-static period until the next checkpoint, because the cluster is up and ends sessions. */
  distrust(trustMs: number): void {
    this.#trustMs = Math.min(this.#trustMs, trustMs);
  }

  /** Makes every later verdict UNDETERMINED, because no more revocations will arrive. */
  invalidate(): void {
    this.#completeMs = this.#lastContactMs = -Infinity;
    this.#regionCompleteMs.clear();
  }

  #applyCheckpoint(line: Checkpoint, nowMs: number): void {
    this.#wallOffsetMs = line.now_ms - nowMs;
    this.nonceSource.apply(line);
    const sync = line.sync ?? line.partial_sync;
    if (!sync) return;
    this.#trustMs = FAIL_STATIC_MS;
    // A lagging node takes nothing away from what another node has sent.
    const latest = (knownMs = this.#completeMs) => Math.max(knownMs, nowMs - sync.oldest_age_ms);
    if (line.sync) {
      this.#completeMs = latest();
      this.#regionCompleteMs.clear();
    } else if (this.#completeMs === -Infinity) {
      for (const region of line.partial_sync?.regions ?? []) {
        this.#regionCompleteMs.set(region, latest(this.#regionCompleteMs.get(region)));
      }
    }
    this.#lastContactMs = Math.max(this.#lastContactMs, nowMs - sync.newest_age_ms);
    if (nowMs - this.#sweptMs >= SWEEP_INTERVAL_MS) this.#sweep(nowMs);
  }

  get #contactAgeMs(): number {
    return this.#clock.monotonicMs() - this.#lastContactMs;
  }

  #lowestEpoch(account: string): number {
    return Math.max(this.#restoreFloors.of(account), this.#enforcesLocks ? this.#lockFloors.of(account) : 0);
  }

  /** The app's copy of a session has passed the present floors, and no later ones. */
  #grantOf(session: Session): Grant {
    const known = this.#grants.get(session);
    if (known) return known;
    const { id, account } = session;
    const grant = { epoch: this.#lowestEpoch(account), keyGeneration: this.#keyFloors.of(id), endS: Infinity };
    this.#grants.set(session, grant);
    return grant;
  }

  #isSuspended(id: string): boolean {
    const notices = this.#suspended.get(id);
    return notices !== undefined && Math.max(...notices.values()) > this.#clock.monotonicMs();
  }

  /** Keeps the current keys if none of the new ones is usable. */
  async #replaceKeys(issuer: string, jwks: JWK[]): Promise<void> {
    const source = JSON.stringify([issuer, jwks]);
    if (source === this.#keysSource) return;
    const keys = new Map<string, KeyObject>();
    for (const { kid, kty, crv, x } of jwks) {
      if (typeof kid !== 'string' || kty !== 'OKP' || crv !== 'Ed25519') continue;
      const key = await importKey({ kty, crv, x }, 'EdDSA');
      if (key) keys.set(kid, key);
    }
    if (keys.size === 0) return;
    [this.#keys, this.#keysSource] = [{ issuer, keys, verified: new Recent(CACHED_DEVICES) }, source];
  }

  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs;
    for (const floors of [this.#lockFloors, this.#restoreFloors, this.#keyFloors]) floors.sweep(nowMs);
    for (const [id, { untilMs }] of this.#revoked) if (untilMs <= nowMs) this.#revoked.delete(id);
    for (const id of this.#suspended.keys()) if (!this.#isSuspended(id)) this.#suspended.delete(id);
  }
}
