import type { ErrorReason } from '../errors.js';
import type { Advice as AdviceEnum, Cause as CauseEnum } from '../gen/kindred/status/v1/status_pb.js';
import type { CallOptions } from '../types.js';

export type Stage = 'open' | 'scan' | 'approve' | 'link' | 'history' | 'session';
export type Cause = Exclude<keyof typeof CauseEnum, 'UNSPECIFIED'>;
export type Advice = Exclude<keyof typeof AdviceEnum, 'UNSPECIFIED'>;

/** An operator's notice that the service has a problem. */
export interface Incident {
  id: string;
  /** Absent if it affects the whole cluster, and in a refusal. */
  region?: string;
  /** Display it as plain text. */
  message: string;
}

export interface ServiceStatus {
  /** `unknown`: too few attempts to tell. `unreachable`: this device got no answer from the cluster. */
  condition: 'operational' | 'degraded' | 'outage' | 'unknown' | 'unreachable';
  message: string;
  incidents: Incident[];
  /** Some nodes did not report. */
  partial: boolean;
  /**
   * The least that this device's clock is ahead of the cluster's. Network delay never counts, so it is 0 for a correct
   * clock. Absent if the cluster did not answer.
   */
  clockAheadMs?: number;
}

/** Why a device that works should not sign out now. */
export interface SignOutWarning {
  /** In English. Display it as plain text. */
  message: string;
  status: ServiceStatus;
}

/**
 * Where an attempt to link failed. A failed `approve` has the companion's platform and version, because pairings are
 * counted under those.
 */
export interface Attempt {
  stage?: Stage;
  /** The ticket's region. Defaults to that of the node that answers. */
  region?: string;
  /** Defaults to this device's. */
  platform?: string;
  /** Defaults to this device's. */
  appVersion?: string;
  policyVersion?: number;
  /** The account's region, if this device knows it. */
  homeRegion?: string;
  /** The app of the device that scanned, if this device knows it. */
  approverPlatform?: string;
  approverAppVersion?: string;
}

/** What is diagnosed. A `KindredError` and `state.failure` both fit. */
export interface Symptom {
  reason: ErrorReason;
  metadata?: Record<string, string>;
  attempt?: Attempt;
}

export interface DiagnoseOptions extends CallOptions, Attempt {}

/** The failures of one group of attempts, and of the attempts that it was compared with. */
export interface Evidence {
  /**
   * `region`, `home_region`, `platform`, `app_version`, `approver_platform`, `approver_app_version`, `policy_version`
   * or `all`.
   */
  dimension: string;
  value: string;
  attempts: number;
  failures: number;
  otherAttempts: number;
  otherFailures: number;
  /** The test statistic; higher is stronger. */
  score: number;
}

export interface Diagnosis {
  cause: Cause;
  /** The affected region, platform, app version or policy version, if the cause has one. */
  subject?: string;
  /** The device whose app or platform is the cause, if one is. The advice UPDATE applies to it. */
  device?: 'companion' | 'approver';
  /** Most important first. */
  advice: Advice[];
  /** The cause and the advice in English. Display it as plain text. */
  message: string;
  evidence: Evidence[];
  incidents: Incident[];
  /** Some nodes did not report. */
  partial: boolean;
  /**
   * `local` if the cluster gave no diagnosis. The cause is then SERVER if the gateway answers but the cluster does not
   * or is overloaded, LOCAL_NETWORK if the browser is offline or its address is rate-limited, and otherwise UNKNOWN.
   */
  source: 'server' | 'local';
  /** As in `ServiceStatus`. */
  clockAheadMs?: number;
}
