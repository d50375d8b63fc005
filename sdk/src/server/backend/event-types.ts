// Events, with the field names of their JSON.
import type { Role } from '../checks/verdict.js';

/** A device's description. These are the device's own claims, so escape them. */
export interface EventDevice {
  /** The name that the device gave itself, of at most 128 bytes. It may be empty. */
  name: string;
  /** For example `web`. At most 64 bytes. */
  platform: string;
  /** The release of your app that the device reported. At most 64 bytes. */
  app_version: string;
}

/** The session that an event is about. Escape its name, platform and app version. */
export interface EventSession extends EventDevice {
  /** 32 hexadecimal digits, as in {@link Session.id}. */
  id: string;
  /** Tells the account's phone from the devices that were linked to it. */
  role: Role;
  /** Whether the device joined by a login, without an approval. */
  joined?: boolean;
  /** The time from the link until the session expires. It is 0 or absent if there is no limit. */
  lifetime_ms?: number;
}

/** Who caused an event. */
export type EventActor =
  | {
      /** One of the account's devices. */
      type: 'session';
      /** That device's session id. */
      id: string;
    }
  | {
      /** A call of the backend API. */
      type: 'backend';
      /** The name of the backend key. */
      name: string;
      /** The call's {@link AccountChange.reason}. */
      reason: string;
    }
  | {
      /** An operator of the cluster. */
      type: 'operator';
      /** The operator's name in the audit trail. */
      name: string;
      /** The code of `kindred ctl --reason`, if the operator gave one. */
      reason?: string;
    };

/** The fields of every event except `events.gap`. */
export interface AccountEventData {
  /** The id as the app knows it. */
  account: string;
  /** Present if the id is not UTF-8. `account` then has replacement characters. */
  account_hex?: string;
  /** Orders the events of one account. */
  sequence: number;
  /** As in {@link Session.generation}. Absent if the event was recorded without one. */
  generation?: number;
}

/** The fields of an event that adds or ends sessions. */
export interface MembershipEventData extends AccountEventData {
  /** The version of the account's session set after the change. */
  set_version: number;
}

/** The `data` of each type of event. */
export interface EventData {
  /** A phone has created the account. */
  'account.registered': MembershipEventData & {
    /** The first primary. */
    session: EventSession;
  };
  /** The account was erased. Delete your own data for it, unless that belongs to a later generation. */
  'account.deleted': MembershipEventData & {
    /** Who deleted it. */
    actor: EventActor;
  };
  /** The account was locked. */
  'account.locked': AccountEventData & {
    /** Who locked it. */
    actor: EventActor;
  };
  /** The lock was lifted. */
  'account.unlocked': AccountEventData & {
    /** Who unlocked it. */
    actor: EventActor;
  };
  /** A companion was linked. Tell the owner, who may have been tricked into approving it. */
  'session.linked': MembershipEventData & {
    /** The new companion. */
    session: EventSession;
    /** The approving session's id. Null if the companion joined by a login. */
    approver: string | null;
  };
  /** A session has ended. The middleware learns of that by itself, without this event. */
  'session.ended': MembershipEventData & {
    /** The device that was signed out. */
    session: EventSession;
    /** An {@link @kindred/sdk!EndReason | EndReason} such as `SELF_LOGOUT`, or `SESSION_EXPIRED`. */
    reason: string;
    /** Who ended it. */
    actor: EventActor;
  };
  /** Another phone has become the primary. */
  'primary.replaced': MembershipEventData & {
    /** The new primary. */
    session: EventSession;
  };
  /** A new phone asks to become the primary. Unless `wait_ms` is 0, tell the owner, who can then object. */
  'recovery.started': AccountEventData & {
    /** The id that {@link KindredServer.cancelRecovery} takes. */
    recovery: string;
    /** The new phone. */
    device: EventDevice;
    /** Whether completing the recovery also ends all companions. */
    end_companions: boolean;
    /** The waiting period. It is 0 for an ordinary login. */
    wait_ms: number;
  };
  /** A pending recovery was stopped before it replaced the primary. */
  'recovery.cancelled': AccountEventData & {
    /** The id from `recovery.started`. */
    recovery: string;
    /** Who stopped it. */
    actor: EventActor;
  };
  /** A companion waits for its code to be typed. Anyone who knows the account's id can cause this. */
  'link.requested': AccountEventData & {
    /** The waiting companion. */
    device: EventDevice;
    /** Its network or place. Untrusted text. */
    location: string;
  };
  /** A history handoff waits for a silent device, which a push message may wake. */
  'handoff.stalled': AccountEventData & {
    /** The id of the session that receives the history. */
    session_id: string;
    /** The side that has to act. */
    side: 'source' | 'companion';
  };
  /** Events are missing or were undone. List the sessions that you mirror again. */
  'events.gap': {
    /**
     * With `expired`, events up to `timestamp` are missing. With `rolled_back`, a restore or a disaster recovery may
     * have undone changes, so repeat your recent sign-outs, revocations, locks and deletions.
     */
    reason: 'expired' | 'rolled_back';
  };
}

/**
 * An event may arrive twice, with the same `id`. A newer cluster may send other types, which you should ignore.
 *
 * {@link EventData} lists the types and their `data`. `timestamp` is in RFC 3339.
 */
export type KindredEvent = {
  [Type in keyof EventData]: {
    /** The key by which to deduplicate. */
    id: string;
    /** A key of {@link EventData}. Testing it narrows the type of `data`. */
    type: Type;
    /** When it happened, in RFC 3339. To order an account's events, use `data.sequence`. */
    timestamp: string;
    /** The fields that {@link EventData} lists for this type. */
    data: EventData[Type];
  };
}[keyof EventData];

/** A fault after the change that its event reports. */
export interface FaultEventData {
  /** The same in all events of the fault. Use it as the key of an alert. */
  fault: string;
  /** Orders the events of one fault. Ignore an event if you have handled a later one. */
  sequence: number;
  /** While it is `recovering`, no user has been affected lately, but the fault may return. */
  state: 'active' | 'recovering' | 'ended';
  /** The highest that it has had. `critical` and `outage` should page someone. */
  severity: 'notice' | 'warning' | 'critical' | 'outage';
  /** What is wrong and for whom, in English. It has text that clients chose, so escape it. */
  cause: string;
  /** What the operator should do, in English. Escape it too. */
  next_step: string;
  /** An estimate of the affected users. */
  users: number;
  /** The ids of a few affected tickets. */
  tickets: string[];
  /** When the first users were affected, in ms since the Unix epoch. */
  started_ms: number;
  /** When Kindred detected it. */
  detected_ms: number;
  /** Null until it has ended. */
  ended_ms: number | null;
  /** True if it has ended because no node has its record any more. Users may still be affected. */
  record_lost: boolean;
}

/**
 * A change to a fault that Kindred has detected. Only a webhook endpoint with `fault.*` in its `types` gets it, so it
 * is not a {@link KindredEvent}. Such an endpoint's handler takes a {@link WebhookEvent}.
 */
export interface FaultEvent {
  /** The key by which to deduplicate. */
  id: string;
  /** `fault.updated` reports a new cause, severity or state. */
  type: 'fault.started' | 'fault.updated' | 'fault.ended';
  /** When the change was announced, in RFC 3339. */
  timestamp: string;
  /** The fault after the change. */
  data: FaultEventData;
}

/** What an endpoint that asks for faults can get. Declare your handler's parameter with this type. */
export type WebhookEvent = KindredEvent | FaultEvent;
