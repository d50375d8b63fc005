// Conversions between protobuf messages, stored values and the public types.
import { fromHex, fromUtf8, hex, utf8 } from '../encoding/bytes.js';
import { checkCodeOf } from '../encoding/check-code.js';
import type * as pb from '../gen/kindred/session/v1/model_pb.js';
import type { StoredDevice, StoredRecovery } from '../storage/record.js';
import type { Device, DeviceDescription, Recovery } from '../types.js';

/** Turns a duration from the server into a time on this device's clock. */
export function fromNow(durationMs: bigint): number {
  return Date.now() + Number(durationMs);
}

export function toDescription(device?: pb.Device): DeviceDescription {
  if (!device) return { name: '', platform: '', appVersion: '' };
  return { name: fromUtf8(device.displayName), platform: device.platform, appVersion: device.appVersion };
}

export function fromDescription({ name, platform, appVersion }: DeviceDescription) {
  return { displayName: utf8(name), platform, appVersion };
}

export function toDevice(device: StoredDevice, ownSession: string, clockAheadMs: number): Device {
  return {
    ...device,
    current: device.id === ownSession,
    linkedAt: device.linkedAt + clockAheadMs,
    lastSeenAt: device.lastSeenAt + clockAheadMs,
    expiresAt: device.expiresAt && device.expiresAt + clockAheadMs,
    deviceKey: fromHex(device.deviceKey),
  };
}

export function toRecovery(recovery: StoredRecovery): Recovery {
  return { ...recovery, checkCode: checkCodeOf(recovery.id) };
}

export function toStoredRecovery(recovery: pb.PendingRecovery): StoredRecovery {
  return {
    id: hex(recovery.id),
    device: toDescription(recovery.device),
    endCompanions: recovery.endCompanions,
    readyAt: fromNow(recovery.readyInMs),
    expiresAt: fromNow(recovery.expiresInMs),
  };
}
