// Events, with the field names of their JSON.
import type { Role } from '../checks/verdict.js';

/** These are the device's own claims, so escape them. */
export interface EventDevice {
  name: string;
  platform: string;
  app_version: string;
}

export interface EventSession extends EventDevice {
  id: string;
  role: Role;
}

export type EventActor =
  | { type: 'session'; id: string }
  | { type: 'backend'; name: string; reason: string }
  | { type: 'operator'; name: string };

export interface AccountEventData {
  account: string;
  /** Present if the id is not UTF-8. `account` then has replacement characters. */
  account_hex?: string;
  /** Orders the events of one account. */
  sequence: number;
  /** As in `Session`. Events from before cluster version 4 have none. */
  generation?: number;
}

export interface MembershipEventData extends AccountEventData {
  set_version: number;
}

/** The `data` of each type of event. */
export interface EventData {
  'account.registered': MembershipEventData & { session: EventSession };
  'account.deleted': MembershipEventData & { actor: EventActor };
  'account.locked': AccountEventData & { actor: EventActor };
  'account.unlocked': AccountEventData & { actor: EventActor };
  'session.linked': MembershipEventData & { session: EventSession; approver: string | null };
  'session.ended': MembershipEventData & { session: EventSession; reason: string; actor: EventActor };
  'primary.replaced': MembershipEventData & { session: EventSession };
  'recovery.started': AccountEventData & {
    recovery: string;
    device: EventDevice;
    end_companions: boolean;
    wait_ms: number;
  };
  'recovery.cancelled': AccountEventData & { recovery: string; actor: EventActor };
  'link.requested': AccountEventData & { device: EventDevice; location: string };
  'handoff.stalled': AccountEventData & { session_id: string; side: 'source' | 'companion' };
  /** Events up to `timestamp` are missing. */
  'events.gap': { reason: 'expired' | 'rolled_back' };
}

/** An event may arrive twice, with the same `id`. A newer cluster may send other types, which you should ignore. */
export type KindredEvent = {
  [Type in keyof EventData]: { id: string; type: Type; timestamp: string; data: EventData[Type] };
}[keyof EventData];
