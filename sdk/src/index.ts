/**
 * The client of a device, for browsers and Node. Start at {@link Kindred}.
 *
 * @module @kindred/sdk
 */

// Start reading at kindred.ts, the public calls, and client/leader.ts, the background work.
export { verify } from './crypto/app-signature.js';
export { parseCode, parseQr, type Qr } from './encoding/scan-input.js';
export { type ErrorReason, KindredError, type LocalReason } from './errors.js';
export type { Handoffs, HandoffTimeouts, ReceiveOptions, SendOptions } from './handoff/handoffs.js';
export type { HandoffParty, HandoffState, HandoffStatus, Manifest, Stall } from './handoff/status.js';
export type { ChunkCallback, TransferOptions } from './handoff/transfer.js';
export { Kindred } from './kindred.js';
export type { AuthorizationHeaders } from './session/authorization.js';
export type * from './status/types.js';
export { indexedDbStorage } from './storage/indexed-db.js';
export { type KindredStorage, memoryStorage, type StorageKey } from './storage/storage.js';
export { tabStorage } from './storage/tab.js';
export type * from './types.js';
