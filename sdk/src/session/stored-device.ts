// Apart from convert.ts, because `Role` would bring its file's whole descriptor into a login page.
import { hex } from '../encoding/bytes.js';
import { Role, type SessionRecord } from '../gen/kindred/session/v1/model_pb.js';
import type { StoredDevice } from '../storage/record.js';
import { toDescription } from './convert.js';
import { expiryOf } from './expiry.js';

export function toStoredDevice(record: SessionRecord): StoredDevice {
  return {
    id: hex(record.session),
    ...toDescription(record.device),
    role: record.role === Role.PRIMARY ? 'primary' : 'companion',
    pinned: record.pinned,
    joined: record.joined || undefined,
    expiresAt: expiryOf(record),
    linkedAt: Number(record.linkedWallMs),
    lastSeenAt: Number(record.seenWallMs || record.linkedWallMs),
    deviceKey: hex(record.deviceKey),
  };
}
