/**
 * A smaller client for a login page. {@link LinkClient} holds only the companion's side of a pairing.
 *
 * @module @kindred/sdk/link
 */

export { LinkClient } from './client/link-client.js';
export { type ErrorReason, KindredError, type LocalReason } from './errors.js';
export type * from './status/types.js';
export { indexedDbStorage } from './storage/indexed-db.js';
export type { KindredStorage, StorageKey } from './storage/storage.js';
export type * from './types.js';
