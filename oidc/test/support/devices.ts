import { randomBytes } from 'node:crypto';
import { onTestFinished } from 'vitest';
import { type Device, Kindred, type KindredOptions, memoryStorage } from '../../../sdk/src/index.js';
import { createKindredServer, type KindredServer } from '../../../sdk/src/server/index.js';
import { cluster } from './processes.js';

export async function newDevice(options: Partial<KindredOptions>): Promise<Kindred> {
  const device = await Kindred.open({ url: cluster.url, storage: memoryStorage(), ...options });
  onTestFinished(() => device.close());
  return device;
}

export async function newPhone(account = `ann-${randomBytes(4).toString('hex')}@example.com`): Promise<Kindred> {
  const phone = await newDevice({ device: { name: 'Phone' } });
  await phone.register({ account });
  return phone;
}

export const accountOf = (phone: Kindred) => phone.state.session!.account;

export async function companions(phone: Kindred): Promise<Device[]> {
  return (await phone.listDevices()).filter(({ role }) => role === 'companion');
}

export const companionIds = async (phone: Kindred) => (await companions(phone)).map(({ id }) => id);

export function backend({ urls, key } = cluster.backend): KindredServer {
  const server = createKindredServer({ backendUrl: urls, backendKey: key });
  onTestFinished(() => server.close());
  return server;
}
