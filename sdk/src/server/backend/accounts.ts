// The requests and replies of the calls on an account.
import type { Role } from '../checks/verdict.js';
import type { JsonObject } from '../json.js';

/** Names the account to change, and the reason to record. */
export interface AccountChange {
  /** The id as the app knows it. */
  account: string;
  /** The app's own code for the audit trail, such as `password_changed`: 1 to 32 of `a-z 0-9 _ . -`. */
  reason: string;
}

/** A change that signs devices out, and the argument of {@link KindredServer.revokeAccess}. */
export interface EndSessionsRequest extends AccountChange {
  /** Gives `reason` to the signed-out devices, as `appReason`. The default is false. */
  showReason?: boolean;
}

/** The argument of {@link KindredServer.setName}. */
export interface SetNameRequest {
  /** The id as the app knows it. */
  account: string;
  /** At most 256 bytes, without control or bidirectional override characters. An empty name removes it. */
  name: string;
}

/** The argument of {@link KindredServer.signOut}. */
export interface SignOutRequest extends EndSessionsRequest {
  /** The session's id, from `listSessions`, an event or a checked request. */
  session: string;
  /**
   * Records that the device is in the wrong hands. This also ends the sessions that it has approved in the last 24
   * hours, and cancels a pending recovery.
   */
  compromised?: boolean;
  /**
   * When the primary is signed out, lets the next login replace it with no waiting period. Verify the owner first. It
   * is refused together with `compromised`.
   */
  skipRecoveryWait?: boolean;
}

/** The argument of {@link KindredServer.signOutAll}. */
export interface SignOutAllRequest extends EndSessionsRequest {
  /** Ends only the companions. The default is false. */
  keepPrimary?: boolean;
  /** Lets the next login become the primary with no waiting period. Verify the owner first. */
  skipRecoveryWait?: boolean;
}

/** The argument of {@link KindredServer.cancelRecovery}. */
export interface CancelRecoveryRequest extends AccountChange {
  /** The recovery's id, from `listSessions` or a `recovery.started` event. */
  recovery: string;
}

/** The result of a call that takes access away. */
export interface EndedSessions {
  /** The ids of the sessions that this call ended. It omits those of an attempt whose reply was lost. */
  sessions: string[];
}

/** A live session. The name, platform and app version are the device's own claims, so escape them. */
export interface ListedSession {
  /** In hexadecimal, as the other calls take it. */
  id: string;
  /** At most one session of an account is the primary. */
  role: Role;
  /** The name that the device gave itself, of at most 128 bytes. It may be empty. */
  name: string;
  /** For example `web`. At most 64 bytes. */
  platform: string;
  /** The release of your app that the device reported. At most 64 bytes. */
  appVersion: string;
  /** When the session began, in Unix time. */
  linkedAtMs: number;
  /** When the session was last used, in Unix time. Accurate to a day. */
  lastSeenAtMs: number;
  /** True if the device joined by a login, without an approval. Otherwise absent. */
  joined?: boolean;
  /** The time from `linkedAtMs` until the session expires. Absent if it has no limit. */
  lifetimeMs?: number;
}

/** A request to replace the primary without its key. The name, platform and app version are the new device's. */
export interface ListedRecovery extends Pick<ListedSession, 'id' | 'name' | 'platform' | 'appVersion'> {
  /** Whether completing the recovery also ends all companions. */
  endCompanions: boolean;
  /** When the waiting period began, in Unix time. */
  startedAtMs: number;
  /** The rest of the waiting period. */
  readyInMs: number;
}

/** The result of {@link KindredServer.listSessions}. */
export interface AccountSessions {
  /** Whether an operator or a backend has locked the account. */
  locked: boolean;
  /** The live sessions. After the primary's sign-out, none is the primary. */
  sessions: ListedSession[];
  /** Set while a recovery is pending. */
  recovery?: ListedRecovery;
  /** As in {@link Session.generation}. Absent if the node sends none. */
  generation?: number;
  /** The account's display name, if it has one. Escape it. */
  name?: string;
}

interface SessionJson extends Pick<ListedSession, 'id' | 'role' | 'name' | 'platform'> {
  app_version: string;
  linked_at_ms: number;
  last_seen_at_ms: number;
  joined?: boolean;
  lifetime_ms?: number;
}

interface RecoveryJson extends Pick<SessionJson, 'id' | 'name' | 'platform' | 'app_version'> {
  end_companions: boolean;
  started_at_ms: number;
  ready_in_ms: number;
}

function toRecovery({ id, name, platform, app_version: appVersion, ...recovery }: RecoveryJson): ListedRecovery {
  const { end_companions: endCompanions, started_at_ms: startedAtMs, ready_in_ms: readyInMs } = recovery;
  return { id, name, platform, appVersion, endCompanions, startedAtMs, readyInMs };
}

export function toAccountSessions(reply: JsonObject): AccountSessions {
  const sessions = (reply.sessions as SessionJson[]).map(({ id, role, name, platform, ...session }) => {
    const { app_version: appVersion, linked_at_ms: linkedAtMs, last_seen_at_ms: lastSeenAtMs } = session;
    const listed: ListedSession = { id, role, name, platform, appVersion, linkedAtMs, lastSeenAtMs };
    if (session.joined) listed.joined = true;
    if (session.lifetime_ms) listed.lifetimeMs = session.lifetime_ms;
    return listed;
  });
  const recovery = reply.recovery ? toRecovery(reply.recovery as RecoveryJson) : undefined;
  const generation = reply.generation as number | undefined;
  const name = reply.name as string | null | undefined;
  return { locked: reply.locked === true, sessions, recovery, generation, ...(name && { name }) };
}

export function toEndedSessions(reply: JsonObject): EndedSessions {
  return { sessions: reply.sessions as string[] };
}
