import type { Reason } from './gen/kindred/error/v1/error_pb.js';
import type { Tombstone } from './gen/kindred/session/v1/model_pb.js';
import type { Attempt, Diagnosis, Incident } from './status/types.js';
import type { Failure, RefusalDetails } from './types.js';

/**
 * Reasons that the SDK itself reports.
 *
 * - `UNREACHABLE`, `TIMED_OUT`: no answer came by the deadline. The call may have taken effect.
 * - `CLOSED`: the client was closed.
 * - `NOT_LINKED`, `ALREADY_LINKED`: the call needs a session, or the device has another one.
 * - `SESSION_LOST`: the cluster does not know this device's session or key. That is no sign-out. `signIn`, `join` or
 *   `link` gets a new session. The metadata has the `account` and the `session`.
 * - `CLUSTER_MISMATCH`: the gateway serves another cluster than the pinned one.
 * - `STORAGE_FAILED`: the storage is unreadable, unwritable or held by another process. It is never overwritten.
 * - `UNSUPPORTED`: the platform lacks a feature, such as WebCrypto, IndexedDB or the algorithm.
 * - `SIGNER_FAILED`: the `signer` failed, or the user refused its prompt. No credentials are lost, and it is safe to
 *   repeat the call. If the refusal was of a retry, the call may have taken effect.
 * - `RECOVERY_OBJECTED`, `RECOVERY_ENDED`: a device objected to the recovery, or it ended in another way.
 */
export type LocalReason =
  | 'UNREACHABLE'
  | 'TIMED_OUT'
  | 'CLOSED'
  | 'NOT_LINKED'
  | 'ALREADY_LINKED'
  | 'SESSION_LOST'
  | 'CLUSTER_MISMATCH'
  | 'STORAGE_FAILED'
  | 'UNSUPPORTED'
  | 'SIGNER_FAILED'
  | 'RECOVERY_OBJECTED'
  | 'RECOVERY_ENDED';

/**
 * Why a call failed: a reason from the manual's list of errors, or a {@link LocalReason}. A newer server may send other
 * values.
 */
export type ErrorReason = keyof typeof Reason | LocalReason;

interface Details {
  metadata?: Record<string, string>;
  retryable?: boolean;
  retryAfterMs?: number;
  tombstone?: Tombstone;
  attempt?: Attempt;
  cause?: unknown;
}

/** The failure of a call. Branch on {@link reason}, because the wording of the message may change. */
export class KindredError extends Error {
  /** Identifies the class where `instanceof` fails, as with two copies of the SDK. */
  override readonly name = 'KindredError';
  // `declare` keeps a second definition of the fields that the constructor sets out of a login page's bundle.
  /** A stable code, such as `TICKET_EXPIRED`. */
  declare readonly reason: ErrorReason;
  /** What happened and what to do, in one line of English. Its wording may change. */
  declare readonly advice: string;
  /** Details that depend on the reason, such as `field` and `expected` with INVALID_REQUEST. */
  declare readonly metadata: Record<string, string>;
  /** Whether the same call may succeed later. */
  declare readonly retryable: boolean;
  /** The server's minimum delay before a retry. */
  declare readonly retryAfterMs?: number;
  /** With SIGNED_OUT from the server: the record of the session's end, as a `kindred.session.v1.Tombstone`. */
  declare readonly tombstone?: Tombstone;
  /** With RATE_LIMITED and OVERLOADED: the limit that refused the call. */
  declare readonly scope?: string;
  /** Version of the linking policy that applied to the call. */
  declare readonly policyVersion?: number;
  /** The open incident that affects the call. */
  declare readonly incident?: Incident;
  /** With a failure of `link`, `scan` or `approve`: where it failed. */
  declare attempt?: Attempt;
  /** With a failure of `link`, `scan` or `approve`, unless a person caused it. It never rejects. */
  diagnosis?: Promise<Diagnosis>;

  /** Creates an error whose message is `REASON: advice`. `details` sets the properties of the same names. */
  constructor(reason: ErrorReason, advice: string, details: Details = {}) {
    super(`${reason}: ${advice}`, details.cause === undefined ? undefined : { cause: details.cause });
    this.reason = reason;
    this.advice = advice;
    this.metadata = details.metadata ?? {};
    this.retryable = details.retryable ?? false;
    this.retryAfterMs = details.retryAfterMs;
    this.tombstone = details.tombstone;
    this.attempt = details.attempt;
    Object.assign(this, refusalDetails(this.metadata));
  }
}

export function refusalDetails(metadata: Record<string, string>): RefusalDetails {
  const { scope, policy_version: version = '', incident: id, incident_message: message = '' } = metadata;
  return {
    scope,
    policyVersion: /^\d{1,15}$/.test(version) ? Number(version) : undefined,
    incident: id ? { id, message } : undefined,
  };
}

export function hasReason(error: unknown, ...reasons: ErrorReason[]): boolean {
  return error instanceof KindredError && reasons.includes(error.reason);
}

/** Reports a bad argument as the server would. */
export function invalid(field: string, expected: string): KindredError {
  const metadata = { field, expected };
  return new KindredError('INVALID_REQUEST', `invalid ${field}: expected ${expected}`, { metadata });
}

/** Replaces the cluster's advice, which names RPCs and headers, with one that names the SDK's calls. */
export function withAdvice<E>(error: E, advice: string): E | KindredError {
  return error instanceof KindredError ? new KindredError(error.reason, advice, { ...error }) : error;
}

export function messageOf(error: unknown): string {
  // A browser's QuotaExceededError may have no message.
  return error instanceof Error ? error.message || error.name : String(error);
}

/** React Native has no DOMException, so a platform's error is known by its name. */
export function isNamed(error: unknown, name: string): boolean {
  return (error as Error | undefined)?.name === name;
}

/** The part of an error that can be stored and sent to other tabs. */
export function toFailure({ reason, advice, metadata, attempt }: KindredError): Failure {
  return { reason, advice, metadata, attempt, ...refusalDetails(metadata) };
}

/** A failure that will be retried at `retryAt`. */
export type Retrying = Failure & { retryAt: number };

/** At a deadline, the failure that is being retried is the real cause. Other errors are returned as they are. */
export function explainTimeout<E>(error: E, retrying: Retrying | undefined): E | KindredError {
  if (!retrying || !hasReason(error, 'TIMED_OUT')) return error;
  return fromFailure(retrying, { retryable: true, retryAfterMs: Math.max(0, retrying.retryAt - Date.now()) });
}

export function fromFailure({ reason, advice, metadata, attempt }: Failure, details?: Details): KindredError {
  return new KindredError(reason, advice, { metadata, attempt, ...details });
}
