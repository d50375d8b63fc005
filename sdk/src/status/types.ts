import type { ErrorReason } from '../errors.js';
import type { Advice as AdviceEnum, Cause as CauseEnum } from '../gen/kindred/status/v1/status_pb.js';
import type { SafeStep as SafeStepEnum } from '../gen/kindred/status/v1/status_pb.js';
import type { CallOptions } from '../types.js';

/**
 * The step that failed: opening a ticket, scanning it, approving it, committing the link, the history handoff, or the
 * use of an existing session.
 */
export type Stage = 'open' | 'scan' | 'approve' | 'link' | 'history' | 'session';
/**
 * Where a failure most likely comes from. `LOCAL_STATE` means the device's keys, credentials or ticket. `ROLLOUT` means
 * a new linking policy, and `ACCOUNT` the account's state or limits.
 */
export type Cause = Exclude<keyof typeof CauseEnum, 'UNSPECIFIED'>;
/**
 * A step for the user. `KEEP_SESSION` means not to sign out of any device. `RENEW` applies to the token, and `UPDATE`
 * to the app.
 */
export type Advice = Exclude<keyof typeof AdviceEnum, 'UNSPECIFIED'>;
/** Something that the user can try without risk to any session. In an app, `REFRESH` means to restart it. */
export type SafeStep = Exclude<keyof typeof SafeStepEnum, 'UNSPECIFIED'>;
/** How well a part of the service works. `unknown`: too few attempts to tell, or the cluster did not say. */
export type Condition = 'operational' | 'degraded' | 'outage' | 'unknown';

/** An operator's notice that the service has a problem. */
export interface Incident {
  /** The value for {@link ConfirmOptions.confirmIncident}. */
  id: string;
  /** Absent if it affects the whole cluster, and in a refusal. */
  region?: string;
  /** Display it as plain text. */
  message: string;
  /** What operators have posted since, newest first. {@link Kindred.status} sets it. */
  updates?: IncidentUpdate[];
}

/** An operator's update to an open incident. */
export interface IncidentUpdate {
  /** On the cluster's clock, in ms since the Unix epoch. */
  postedAt: number;
  /** Display it as plain text. */
  message: string;
}

/** How well the service works for all users. {@link Kindred.status} returns it. */
export interface ServiceStatus {
  /** `unknown`: too few attempts to tell. `unreachable`: this device got no answer from the cluster. */
  condition: 'operational' | 'degraded' | 'outage' | 'unknown' | 'unreachable';
  /** Linking a device, without its history. Like the next two, it is absent if the cluster did not answer. */
  linking?: Condition;
  /** The transfer of history to new devices. */
  history?: Condition;
  /** Signing in and staying connected. */
  sessions?: Condition;
  /** The condition in English. Display it as plain text. */
  message: string;
  /** The open incidents. Empty if the cluster did not answer. */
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
  /** The condition or the incidents that led to the warning. */
  status: ServiceStatus;
}

/**
 * Where an attempt to link failed. A failed `approve` has the companion's platform and version, because pairings are
 * counted under those.
 */
export interface Attempt {
  /** The step that failed, if it is known. */
  stage?: Stage;
  /** The ticket's region. Defaults to that of the node that answers. */
  region?: string;
  /** Defaults to this device's. */
  platform?: string;
  /** Defaults to this device's. */
  appVersion?: string;
  /** Version of the linking policy that applied. Absent for the built-in policy. */
  policyVersion?: number;
  /** The account's region, if this device knows it. */
  homeRegion?: string;
  /** The platform of the device that scanned, if this device knows it. */
  approverPlatform?: string;
  /** The app version of the device that scanned, if this device knows it. */
  approverAppVersion?: string;
}

/** What is diagnosed. A `KindredError` and `state.failure` both fit. */
export interface Symptom {
  /** The error's code. Use TIMED_OUT for a step that hangs without an error. */
  reason: ErrorReason;
  /** The error's own {@link KindredError.advice}, which a local diagnosis repeats. It is not reported. */
  advice?: string;
  /** The error's own {@link KindredError.metadata}, if there was an error. */
  metadata?: Record<string, string>;
  /** Selects the groups of attempts with which this one is compared. */
  attempt?: Attempt;
}

/** Options of {@link Kindred.diagnose}, which can also say where the attempt failed. */
export interface DiagnoseOptions extends CallOptions, Attempt {}

/** The failures of one group of attempts, and of the attempts that it was compared with. */
export interface Evidence {
  /**
   * `region`, `home_region`, `platform`, `app_version`, `approver_platform`, `approver_app_version`, `policy_version`
   * or `all`, or a label such as `browser`.
   */
  dimension: string;
  /** The group's value of that dimension, such as a region's name. Untrusted text. */
  value: string;
  /** The number of recent attempts in the group. */
  attempts: number;
  /** How many of `attempts` failed. */
  failures: number;
  /** The number of attempts with which the group was compared. */
  otherAttempts: number;
  /** How many of `otherAttempts` failed. */
  otherFailures: number;
  /** The test statistic; higher is stronger. */
  score: number;
}

/** The answer to "is it me or the server?". `<kindred-diagnosis>` displays it. */
export interface Diagnosis {
  /** UNKNOWN if the evidence is insufficient. */
  cause: Cause;
  /** The affected region, platform, app version or policy version, if the cause has one. */
  subject?: string;
  /** The device whose app or platform is the cause, if one is. The advice UPDATE applies to it. */
  device?: 'companion' | 'approver';
  /** Most important first. */
  advice: Advice[];
  /** What to try, in order. Empty if nothing on the user's side can help. {@link message} does not repeat them. */
  steps?: SafeStep[];
  /** The cause and the advice in English. Display it as plain text. */
  message: string;
  /** The figures behind the cause. It may be empty. */
  evidence: Evidence[];
  /** Open incidents, whose messages the user should see too. */
  incidents: Incident[];
  /** Some nodes did not report. */
  partial: boolean;
  /**
   * `local` if the cluster gave no diagnosis. The cause is then SERVER if the service is unavailable or refuses this
   * page, LOCAL_STATE for a wrong or expired code, LOCAL_NETWORK if the browser is offline, and otherwise UNKNOWN.
   */
  source: 'server' | 'local';
  /** As in {@link ServiceStatus.clockAheadMs}. */
  clockAheadMs?: number;
}
