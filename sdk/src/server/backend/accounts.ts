// The requests and replies of the calls on an account.
import type { Role } from '../checks/verdict.js';
import type { JsonObject } from '../json.js';

export interface AccountChange {
  /** The id as the app knows it. */
  account: string;
  /** The app's own code for the audit trail, such as `password_changed`: 1 to 32 of `a-z 0-9 _ . -`. */
  reason: string;
}

export interface SignOutRequest extends AccountChange {
  session: string;
  /** Records that the device's key is in the wrong hands. */
  compromised?: boolean;
}

export interface SignOutAllRequest extends AccountChange {
  keepPrimary?: boolean;
}

export interface CancelRecoveryRequest extends AccountChange {
  /** From `listSessions` or a `recovery.started` event. */
  recovery: string;
}

export interface EndedSessions {
  /** The ids of the sessions that this call ended. */
  sessions: string[];
}

/** The name, platform and app version are the device's own claims, so escape them. */
export interface ListedSession {
  id: string;
  role: Role;
  name: string;
  platform: string;
  appVersion: string;
  /** Unix time. */
  linkedAtMs: number;
  lastSeenAtMs: number;
}

/** A request to replace the primary without its key. The name, platform and app version are the new device's. */
export interface ListedRecovery extends Pick<ListedSession, 'id' | 'name' | 'platform' | 'appVersion'> {
  endCompanions: boolean;
  /** Unix time. */
  startedAtMs: number;
  /** The rest of the waiting period. */
  readyInMs: number;
}

export interface AccountSessions {
  locked: boolean;
  sessions: ListedSession[];
  recovery?: ListedRecovery;
  /** As in `Session`. A node of release 0.3.0 sends none. */
  generation?: number;
}

interface SessionJson extends Pick<ListedSession, 'id' | 'role' | 'name' | 'platform'> {
  app_version: string;
  linked_at_ms: number;
  last_seen_at_ms: number;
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
    return { id, role, name, platform, appVersion, linkedAtMs, lastSeenAtMs };
  });
  const recovery = reply.recovery ? toRecovery(reply.recovery as RecoveryJson) : undefined;
  return { locked: reply.locked === true, sessions, recovery, generation: reply.generation as number | undefined };
}

export function toEndedSessions(reply: JsonObject): EndedSessions {
  return { sessions: reply.sessions as string[] };
}
