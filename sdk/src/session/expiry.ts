// Apart from convert.ts, which is in a login page's first load.
import type { SessionRecord } from '../gen/kindred/session/v1/model_pb.js';

/** When a session with a lifetime ends, on the cluster's clock. */
export function expiryOf(record?: Pick<SessionRecord, 'linkedWallMs' | 'lifetimeMs'>): number | undefined {
  return record?.lifetimeMs ? Number(record.linkedWallMs + record.lifetimeMs) : undefined;
}
