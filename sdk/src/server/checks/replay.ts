// The proofs that were already used (RFC 9449 §11.1).
//
// Invariant: every accepted proof is either in the cache or older than the floor, and both are refused. Dropping a
// proof raises the floor, so a full cache shortens the life of nonces and never permits a replay.
import { createHash } from 'node:crypto';
import { NONCE_TTL_MS, NONCE_TTL_MS_MIN } from '../limits.js';
import type { Proof } from './proof.js';
import { badProof, type Refusal, undetermined } from './verdict.js';

/** Expired proofs dropped per use: enough to shrink after a burst, and few enough that no request pays for it all. */
const EXPIRY_BATCH = 8;
const ID_BYTES = 16;

/** The id covers the key, so that no device can use up another's `jti`. The Python package computes the same. */
export function proofId({ holder, jti }: Pick<Proof, 'holder' | 'jti'>): Buffer {
  return createHash('sha256').update(`${holder}.${jti}`).digest().subarray(0, ID_BYTES);
}

export class ReplayCache {
  readonly #capacity: number;
  readonly #issuedMs = new Map<string, number>();
  /** A ring of the ids in their order of arrival. Finding a Map's first key is slow after many deletions. */
  readonly #queue: string[] = [];
  #head = 0;
  #floorMs = -Infinity;

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  /** Records a proof, and returns a refusal unless this is its first use. `issuedMs` is the time of its nonce. */
  use(proof: Pick<Proof, 'holder' | 'jti'>, issuedMs: number, nowMs: number): Refusal | undefined {
    const id = proofId(proof).toString('latin1');
    for (let count = 0; count < EXPIRY_BATCH; count++) this.#dropFirstBefore(nowMs - NONCE_TTL_MS);
    if (this.#issuedMs.has(id)) return badProof('DPOP_REPLAYED');
    if (issuedMs < this.#floorMs) return badProof('DPOP_NONCE_STALE');
    if (this.#issuedMs.size >= this.#capacity) this.#dropFirstBefore(nowMs - NONCE_TTL_MS_MIN);
    if (this.#issuedMs.size >= this.#capacity) return undetermined('the DPoP replay cache is full');
    this.#queue[(this.#head + this.#issuedMs.size) % this.#capacity] = id;
    this.#issuedMs.set(id, issuedMs);
    return undefined;
  }

  #dropFirstBefore(limitMs: number): void {
    const id = this.#queue[this.#head] ?? '';
    const issuedMs = this.#issuedMs.get(id);
    if (issuedMs === undefined || issuedMs >= limitMs) return;
    this.#issuedMs.delete(id);
    this.#queue[this.#head] = '';
    this.#head = (this.#head + 1) % this.#capacity;
    this.#floorMs = Math.max(this.#floorMs, issuedMs + 1);
  }
}
