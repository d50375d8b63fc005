import type { KindredStorage } from './storage/storage.js';
import type { ErrorReason } from './errors.js';
import type { EndReason as EndReasonEnum } from './gen/kindred/session/v1/model_pb.js';
import type { Attempt, Incident } from './status/types.js';

/** The type of a device key. P-256 keys sign with ECDSA and SHA-256. */
export type Algorithm = 'P-256' | 'Ed25519';
/** The `primary` is the phone that controls the account. Every other device is a `companion`. */
export type Role = 'primary' | 'companion';
/** Whether the background work reaches the cluster. `reconnecting` never means that the session has ended. */
export type Connection = 'online' | 'reconnecting';
/** Why a session ended, as its tombstone records it. */
export type EndReason = keyof typeof EndReasonEnum | 'SESSION_EXPIRED';

/**
 * A device's self-reported description. In one that it receives, the SDK replaces control characters, including those
 * for the direction of text, by U+FFFD. It may still contain markup or lies, so show it as plain text.
 */
export interface DeviceDescription {
  /**
   * A name that the owner recognizes, of at most 128 bytes of UTF-8. A browser's default is like "Firefox on Windows".
   * Elsewhere it is empty.
   */
  name: string;
  /** At most 64 bytes. Defaults to `web`, `node` or `react-native`. */
  platform: string;
  /** Your app's release, which diagnoses and the linking policy use. At most 64 bytes; empty by default. */
  appVersion: string;
}

/** The settings of a client. A browser needs only `url`. */
export interface KindredOptions {
  /** The public gateway's URL. In a browser, it may be relative to the page. */
  url: string | URL;
  /** Shown to the owner of the account. */
  device?: Partial<DeviceDescription>;
  /**
   * Groups this device with others in the cluster's health, such as `{ channel: 'beta' }`. Never put a user's id here.
   *
   * The SDK fills in `os`, `os_version`, `browser` and `browser_version`. You may replace those, and add four labels. A
   * name has 1 to 24 of the characters a-z, 0-9 and _, and a value at most 64 bytes. An empty value omits its label,
   * and `false` omits all.
   */
  labels?: Record<string, string> | false;
  /** Holds one device. Defaults to IndexedDB, so Node programs must set it. */
  storage?: KindredStorage;
  /** Type of new device keys. Defaults to P-256. */
  algorithm?: Algorithm;
  /** The only cluster to sign for, in hexadecimal. Defaults to the first one seen. */
  clusterId?: string;
  /** Default deadline of a call, including its retries. Defaults to 30 s. */
  timeoutMs?: number;
  /** Holds new device keys, in place of WebCrypto. Clients that share a storage need the same signer. */
  signer?: Signer;
  /**
   * Sends all requests, in place of the global `fetch`. If its responses have no readable `body`, the SDK polls. A
   * message from the gateway may have at most 16 MiB.
   */
  fetch?: Fetch;
}

/** The part of the global `fetch` that the SDK uses. */
export type Fetch = (input: string | Request, init?: RequestInit) => Promise<Response>;

/** Bytes, or their text in hexadecimal, base64, base64url or PEM. */
export type Encoded = ArrayBufferView | ArrayBuffer | number[] | string;

/** A JWK, a SubjectPublicKeyInfo, or the raw key. A raw P-256 key is a SEC 1 point, or x followed by y. */
export type PublicKey =
  | Encoded
  | {
      /** The JWK's key type: `EC` for P-256, or `OKP` for Ed25519. */
      kty?: string;
      /** The x coordinate or the Ed25519 key, in base64url. */
      x?: string;
      /** The y coordinate, in base64url. Only P-256 has one. */
      y?: string;
    };

/**
 * A key store, such as the Secure Enclave or the Android Keystore. The SDK makes one call at a time, and stops its
 * deadlines meanwhile. If a call throws or takes over two minutes, the SDK reports SIGNER_FAILED and keeps its keys.
 *
 * @example
 * {@includeCode ../examples/native.ts#hardware}
 */
export interface Signer {
  /**
   * Creates a durable key under a new alias, and leaves all other keys alone. A store that names its keys itself
   * returns a `handle` of at most 4,096 characters, which then takes the place of the alias.
   */
  create(
    alias: string,
    algorithm: Algorithm,
  ): Awaitable<
    | PublicKey
    | {
        /** The public half of the new key. */
        publicKey: PublicKey;
        /** The store's own name for the key, which `sign` and `delete` then receive. */
        handle?: string;
      }
  >;
  /** Signs the bytes, which are not hashed yet. A P-256 signature uses SHA-256, and is DER or r followed by s. */
  sign(alias: string, bytes: Uint8Array, request: SignRequest): Awaitable<Encoded>;
  /** Called when the SDK has stopped using a key, and again after a crash. The key may be gone already. */
  delete(alias: string): unknown;
}

/** @inline */
type Awaitable<T> = T | Promise<T>;

/** Tells a {@link Signer} what it is signing, so that it can decide whether to prompt the user. */
export interface SignRequest {
  /** The type with which the key was created. */
  algorithm: Algorithm;
  /**
   * `Approval` for the owner's approval of a link, `DPoP` for a request with the token, `App` for `Kindred.sign`, or
   * else the name of the RPC, such as `Unlink`. Background work signs too, so do not prompt for every purpose.
   */
  purpose: string;
  /** Aborts when the signature is no longer needed. */
  signal: AbortSignal;
}

/** Limits the wait for a call. A change that was already sent may still take effect. */
export interface CallOptions {
  /**
   * Cancels the call, which rejects with the signal's reason. Nothing sends it again, also after a reload. A signal
   * from `AbortSignal.timeout` counts as a deadline.
   */
  signal?: AbortSignal;
  /**
   * Deadline of the call, including its retries. Defaults to the client's, which is normally 30 s. A wait for a person
   * or another device has no default.
   */
  timeoutMs?: number;
}

/** Options of a call that an open incident holds back until the user confirms it. */
export interface ConfirmOptions extends CallOptions {
  /** After INCIDENT_FROZEN: `error.incident.id`, once the user has read the incident's message and confirmed. */
  confirmIncident?: string;
}

/** Options of {@link Kindred.signOut}. */
export interface SignOutOptions extends ConfirmOptions {
  /** On the primary: also ends all companions. By default they stay signed in. */
  endCompanions?: boolean;
}

/** Options of {@link Kindred.link}. Always handle `onNumber`, because the operator can require a number match. */
export interface LinkOptions extends CallOptions {
  /** `code` shows a code to type. Without `account`, the first account to type it gets the device. */
  method?: 'qr' | 'code';
  /** Links by a typed code that works only for this account. */
  account?: string;
  /** Ends the session after this time, from 1 s to 365 days. The approver may shorten it. */
  lifetimeMs?: number;
  /** Overrides the description given to `open`. */
  device?: Partial<DeviceDescription>;
  /** Called with the text of the QR code, and again whenever it rotates. */
  onQr?: (payload: string, pairing: Pairing) => void;
  /** Called with the code that the user types on a linked device. */
  onCode?: (code: string, pairing: Pairing) => void;
  /** Called after the scan with the number that both screens must show: always for a code, by policy for a QR code. */
  onNumber?: (number: string, pairing: Pairing) => void;
}

/** Options of {@link Kindred.register}. */
export interface RegisterOptions extends CallOptions {
  /** The user's id in your app, normally the `sub` of `ownerToken`: 1 to 64 bytes of UTF-8. */
  account: string;
  /** A JWT from the operator's identity provider. Not needed with open registration. */
  ownerToken?: string;
  /** Overrides the description given to `open`. */
  device?: Partial<DeviceDescription>;
}

/** Options of {@link Kindred.join}. */
export interface JoinOptions extends RegisterOptions {
  /** Ends the companion's session after this time, from 1 s to 365 days. A primary has no lifetime. */
  lifetimeMs?: number;
  /** Called if a linked device must approve, with the code that the user types there. */
  onCode?: (code: string, pairing: Pairing) => void;
  /** Called once that code was typed, with the number that both screens must show. */
  onNumber?: (number: string, pairing: Pairing) => void;
}

/** Options of {@link Kindred.signIn}. */
export interface SignInOptions extends RecoverOptions, JoinOptions {
  /**
   * What to do if another device is the primary. `recover`, the default, replaces it. `join` leaves it alone, and adds
   * this device as a companion, as {@link Kindred.join} does.
   */
  ifOwned?: 'recover' | 'join';
}

/** Options of {@link Kindred.recover}. */
export interface RecoverOptions extends RegisterOptions {
  /** Also ends all companions. By default they are kept. */
  endCompanions?: boolean;
  /** Called if the recovery cannot complete at once. Show its `checkCode` and `readyAt`. */
  onWaiting?: (recovery: Recovery) => void;
}

/** Options of {@link ScannedRequest.approve}. */
export interface ApproveOptions extends CallOptions {
  /** Your own bytes for the companion's {@link Session.envelope}, at most 64 KiB. The SDK does not encrypt them. */
  envelope?: Uint8Array;
  /** Id of a session that the new one replaces. */
  replaces?: string;
  /**
   * Ends the new session after this time, from 1 s to 365 days. It ends sooner if the companion asked for less, or if
   * this device's own lifetime ends sooner.
   */
  lifetimeMs?: number;
}

/** A scanned ticket that waits for the owner's decision. */
export interface ScannedRequest {
  /** The id of this pairing, in hexadecimal. */
  ticket: string;
  /** The companion's public key: from the QR code or, with a typed code, from the server. */
  deviceKey: Uint8Array;
  /** What the companion says about itself. Nobody has verified it. */
  device: DeviceDescription;
  /** The companion's network or place. Untrusted text. */
  location: string;
  /** What the gateway observed. Absent if the cluster does not report it. */
  context?: RequestContext;
  /** True while an incident is open. Fake codes are more common then, so warn the owner more strongly. */
  duringIncident?: boolean;
  /** If present, approve only if the companion shows the same four digits. */
  number?: string;
  /** The deadline for the decision, on this device's `Date.now()` clock. */
  expiresAt: number;
  /** The longest lifetime that the companion wants for its session, as a shared computer does. */
  lifetimeMs?: number;
  /** The number of companions that the account has. */
  companions: number;
  /** How many companions the account may have. At the limit, unlink one first or approve with `replaces`. */
  companionLimit: number;
  /**
   * The unpinned companions with this one's name and platform, least recently seen first. A browser that has lost its
   * storage leaves such a session behind, so offer the owner to pass one as `replaces`.
   */
  lookalikes?: Device[];
  /**
   * Links the companion and returns its session id. Safe to repeat after a timeout.
   *
   * It does not check that the owner has compared {@link number}: the SDK sends that number itself.
   *
   * @example
   * {@includeCode ../examples/device.ts#scan}
   */
  approve(options?: ApproveOptions): Promise<Receipt>;
  /** Refuses the link. The companion's `link` rejects with TICKET_DENIED. */
  deny(options?: CallOptions): Promise<void>;
}

/** Helps the owner to recognize a request from someone else. */
export interface RequestContext {
  /**
   * Whether both devices are on one network. Absent if that is unknown, as when only one of them uses IPv6 or a proxy
   * hides their addresses. Warn the owner unless it is true.
   */
  sameNetwork?: boolean;
  /** The companion's place in words, if the gateway knows it. */
  place?: string;
  /** This device's place, likewise. */
  approverPlace?: string;
  /** The origin of the page that opened the ticket. A program other than a browser can omit or forge it. */
  origin?: string;
}

/** The result of an approval. The cluster has committed the link. */
export interface Receipt {
  /** The id of the new session, in hexadecimal. */
  id: string;
  /** Version of the linking policy that applied. Absent for the built-in policy. */
  policyVersion?: number;
}

/** This device's membership of an account. */
export interface Session {
  /** The user's id in your app. */
  account: string;
  /**
   * The owner's name, if your app has supplied one. Display it as text. A new primary learns it a moment after its
   * sign-in, in {@link State.session}.
   */
  accountName?: string;
  /** 32 hexadecimal digits. It survives token renewals and key rotations. */
  id: string;
  /** `companion` after `link` or `join`, and `primary` after `register` or `recover`. */
  role: Role;
  /** True if a login added this device, without an approval. */
  joined?: boolean;
  /** When the session ends, if it has a lifetime. On this device's `Date.now()` clock. */
  expiresAt?: number;
  /** The ticket that linked this companion. */
  ticket?: string;
  /** Version of the linking policy that applied to that ticket. Absent for the built-in policy. */
  policyVersion?: number;
  /** The approver's bytes, until `forgetEnvelope`. */
  envelope?: Uint8Array;
}

/** A link in progress, as the companion sees it. Its times are on this device's `Date.now()` clock. */
export interface Pairing {
  /** Whether the user scans or types the code. */
  method: 'qr' | 'code';
  /**
   * What the pairing waits for:
   *
   * - `opening`: the cluster's ticket. There is no code to show yet.
   * - `offered`: a device to scan or type the code.
   * - `scanned`: the owner's decision.
   * - `approved`: the new session.
   */
  step: 'opening' | 'offered' | 'scanned' | 'approved';
  /** The only account for which the typed code works, if it has one. */
  account?: string;
  /** The id of this pairing in hexadecimal, once the cluster has opened it. */
  ticket?: string;
  /** The text to draw as a QR code. */
  qr?: string;
  /** The code that the user types on a linked device. */
  code?: string;
  /** The number to match: set after the scan, if both screens must show it. */
  number?: string;
  /** A second account scanned the ticket. If the first was not the intended one, cancel the pairing. */
  contested: boolean;
  /** When the QR code is replaced. */
  refreshAt?: number;
  /** When the pairing ends with TICKET_EXPIRED, unless it proceeds. */
  expiresAt?: number;
}

/** A live session of the account. */
export interface Device extends DeviceDescription {
  /** The session's id, as {@link Kindred.unlink} and {@link Kindred.pin} take it. */
  id: string;
  /** At most one device of an account is the primary. */
  role: Role;
  /** Whether it is this device. */
  current: boolean;
  /** Whether the primary has protected it from other companions and from idle expiry. */
  pinned: boolean;
  /** True if a login added it, without an approval. */
  joined?: boolean;
  /** When the session ends, if it has a lifetime. On this device's `Date.now()` clock. */
  expiresAt?: number;
  /**
   * Until about this time, a companion cannot approve or unlink other devices. It is 24 hours after the link, on this
   * device's `Date.now()` clock.
   */
  quarantineEndsAt?: number;
  /** When the session began, on this device's `Date.now()` clock. */
  linkedAt: number;
  /** When the session was last used, on this device's `Date.now()` clock. Accurate to a day. */
  lastSeenAt: number;
  /** Its public key, with which {@link verify} checks its signatures. */
  deviceKey: Uint8Array;
}

/** A companion that waits for its code to be typed. */
export interface LinkRequest {
  /** The id of the pairing, in hexadecimal. */
  ticket: string;
  /** What the companion says about itself. Anyone who knows the account's id can send a request. */
  device: DeviceDescription;
  /** The companion's network or place. Untrusted text. */
  location: string;
  /** When the code stops working, on this device's `Date.now()` clock. */
  expiresAt: number;
}

/** A request to replace the primary without its key. */
export interface Recovery {
  /** The hexadecimal id that {@link Kindred.approveRecovery} takes. */
  id: string;
  /** Six digits that all devices know. The owner approves only if the old and the new phone show the same. */
  checkCode: string;
  /** What the new phone says about itself. */
  device: DeviceDescription;
  /** Whether completing the recovery also ends all companions. */
  endCompanions: boolean;
  /** End of the waiting period. An approval moves it to the present. */
  readyAt: number;
  /** When the recovery lapses unless the new phone has completed it, on this device's `Date.now()` clock. */
  expiresAt: number;
}

/** Why this device's session ended. It comes from the cluster's tombstone, never from an outage. */
export interface SignedOut {
  /** The account to which the device belonged. */
  account: string;
  /** The owner's name, as the device last knew it. */
  accountName?: string;
  /** A stable code, from which you can choose your own text. */
  reason: EndReason;
  /** True if the session reached the end of its lifetime. `reason` is then SESSION_EXPIRED. */
  expired?: boolean;
  /** Your backend's code for the sign-out, such as `password_changed`, if it passed `showReason`. */
  appReason?: string;
  /** On this device's `Date.now()` clock. Absent if the tombstone has been reduced to a stub. */
  endedAt?: number;
  /** Who ended the session. */
  by: {
    /** The app's backend counts as an `operator`. */
    kind: 'self' | 'device' | 'operator' | 'server';
    /** With `device` and `self`: that device's session id. */
    id?: string;
    /** The device's or operator's name, as untrusted text. Absent for a device that this one never saw. */
    name?: string;
  };
  /** One line of English. It may contain a device name, so it is untrusted text. */
  message: string;
}

/** The metadata that any refusal may have. */
export interface RefusalDetails {
  /** With RATE_LIMITED and OVERLOADED: the limit that refused the call. */
  scope?: string;
  /** Version of the linking policy that applied to the call. */
  policyVersion?: number;
  /** The open incident that affects the call. */
  incident?: Incident;
}

/** A {@link KindredError} as plain data, which can be stored and sent to other tabs. */
export interface Failure extends RefusalDetails {
  /** A stable code, such as `TICKET_EXPIRED`. */
  reason: ErrorReason;
  /** What happened and what to do, in one line of English. Its wording may change. */
  advice: string;
  /** Details that depend on the reason, such as `min_app_version` with CLIENT_OUTDATED. */
  metadata: Record<string, string>;
  /** Where a pairing failed. Absent if there is nothing to diagnose. */
  attempt?: Attempt;
}

/** A call that was refused with RATE_LIMITED or OVERLOADED, and that the SDK will repeat. */
export interface Busy extends Failure {
  /** The time of the next attempt, on this device's `Date.now()` clock. */
  retryAt: number;
}

/** The same in all tabs that share a storage. Times that end in `At` are on this device's `Date.now()` clock. */
export interface State {
  /**
   * Which screen to show:
   *
   * - `unlinked`: the device has no session. {@link failure} says why, if an attempt has failed or the session is lost.
   * - `pairing`: a link is in progress; see {@link pairing}.
   * - `recovering`: this phone waits to become the primary; see {@link recovery}.
   * - `linked`: the device has a {@link session}. An outage does not change this.
   * - `signed-out`: the session has ended; see {@link signedOut}.
   */
  status: 'unlinked' | 'pairing' | 'recovering' | 'linked' | 'signed-out';
  /** While it is `reconnecting`, the rest of the state may be out of date. */
  connection: Connection;
  /** Set while the status is `pairing`. */
  pairing?: Pairing;
  /**
   * Why the last pairing or recovery ended without a session, or the refusal that keeps the device reconnecting. With
   * SESSION_LOST, the SDK keeps the credentials, and the status returns to `linked` if the cluster knows them again.
   */
  failure?: Failure;
  /** Set while the SDK waits to repeat a call. */
  busy?: Busy;
  /** Set while the status is `linked`. */
  session?: Session;
  /** The owner's name while the status is `linked`, if your app has supplied one. Display it as text. */
  accountName?: string;
  /** The account's live sessions, ordered by link time. After the primary's sign-out, none is the primary. */
  devices: Device[];
  /** Whether an operator or the app's backend has locked the account. */
  locked: boolean;
  /** Set while a companion waits for its code to be typed. */
  linkRequest?: LinkRequest;
  /** Set while an account recovery is pending. */
  recovery?: Recovery;
  /** Set while the status is `signed-out`, also after a restart. */
  signedOut?: SignedOut;
  /** How far this device's clock was ahead of the cluster's at the last token renewal. Subtract it from times. */
  clockAheadMs: number;
}

/** The events of {@link Kindred.on}, each with the value that its listener receives. */
export interface Events {
  /** Any part of the state has changed. */
  change: State;
  /** The device has lost or regained its connection to the cluster. */
  connection: Connection;
  /** The cluster has confirmed that the session ended, and the SDK has discarded the credentials. */
  'signed-out': SignedOut;
}
