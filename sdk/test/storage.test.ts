import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Kindred, memoryStorage } from '../src/index.js';
import { fileStorage } from '../src/node.js';
import {
  ALGORITHMS,
  cluster,
  link,
  names,
  newPhone,
  offer,
  open,
  pair,
  temporaryDirectory,
} from './support/devices.js';

test.each(ALGORITHMS)('a %s device in a directory survives a restart and a damaged token file', async (algorithm) => {
  const directory = join(temporaryDirectory(), 'not', 'yet there');
  const first = await newPhone({ algorithm, storage: fileStorage(directory) });
  await first.close();
  expect(statSync(join(directory, 'device.json')).mode & 0o777).toBe(0o600);
  writeFileSync(join(directory, 'token.json'), '{"jwt');
  const second = await open('phone', { storage: fileStorage(directory) });
  expect(await second.listDevices()).toMatchObject([{ id: first.state.session!.id, deviceKey: first.deviceKey }]);
});

test('a damaged record is reported and left alone', async () => {
  const directory = temporaryDirectory();
  for (const damaged of ['', '{"format":1,"key":"secret', '[]', 'null', '{"format":1,"phase":{"kind":"linked"}}']) {
    writeFileSync(join(directory, 'device.json'), damaged);
    const error = await open('phone', { storage: fileStorage(directory) }).catch((error) => error);
    expect(error).toMatchObject({ reason: 'STORAGE_FAILED', advice: expect.not.stringContaining('secret') });
    expect(readFileSync(join(directory, 'device.json'), 'utf8')).toBe(damaged);
  }
});

test('a record that lacks a field is reported, and its directory is released', async () => {
  const directory = temporaryDirectory();
  await (await newPhone({ storage: fileStorage(directory) })).close();
  const record = JSON.parse(readFileSync(join(directory, 'device.json'), 'utf8'));
  for (const change of [{ devices: undefined }, { devices: [null] }, { account: 7 }, { kind: 'signed-out' }]) {
    writeFileSync(join(directory, 'device.json'), JSON.stringify({ ...record, phase: { ...record.phase, ...change } }));
    await expect(open('phone', { storage: fileStorage(directory) })).rejects.toThrow('STORAGE_FAILED');
    expect(existsSync(join(directory, 'lock'))).toBe(false);
  }
});

test('a failed write does not advise deleting the credentials', async () => {
  const storage = memoryStorage();
  const phone = await newPhone({ storage });
  storage.set = () => Promise.reject(new Error('disk full'));
  await expect(phone.rotateKey()).rejects.toThrow('(disk full); check its free space and permissions');
});

test('a directory that another process holds is refused', async () => {
  const directory = temporaryDirectory();
  writeFileSync(join(directory, 'lock'), String(process.ppid));
  await expect(open('phone', { storage: fileStorage(directory) })).rejects.toThrow(`process ${process.ppid} holds`);
});

test('a storage that can hold a CryptoKey gets a non-extractable one', async () => {
  const storage = memoryStorage();
  await newPhone({ storage });
  expect(await storage.get('device')).toMatchObject({ key: { privateKey: { extractable: false } } });
});

test('bad options are named', async () => {
  await expect(Kindred.open({ url: cluster.url })).rejects.toThrow('fileStorage');
  await expect(open('phone', { url: 'localhost:7480' })).rejects.toThrow('invalid url');
  await expect(open('phone', { algorithm: 'RSA' as never })).rejects.toThrow('invalid algorithm');
  await expect(open('phone', { timeoutMs: NaN })).rejects.toThrow('invalid timeoutMs');
});

test('an evicted record is written back, and a lost one is offered for replacement', async () => {
  const storage = memoryStorage();
  const { phone, laptop, id } = await pair({ storage });
  await storage.set('device', undefined);
  await link(phone, await open('tablet'));
  await expect.poll(() => names(laptop)).toEqual(['phone', 'laptop', 'tablet']);
  await laptop.close();
  expect((await open('laptop', { storage })).state.session?.id).toBe(id);

  const request = await phone.scan((await offer(await open('laptop'))).qr);
  expect(request.lookalikes).toMatchObject([{ id }]);
});

test('a storage that hangs does not outlast a deadline', async () => {
  const storage = memoryStorage();
  const laptop = await Kindred.open({ url: cluster.url, storage });
  let resume!: (value: undefined) => void;
  storage.get = () => new Promise((resolve) => (resume = resolve));
  await expect(laptop.link({ timeoutMs: 200 })).rejects.toThrow('TIMED_OUT');
  await expect(open('laptop', { storage, timeoutMs: 200 })).rejects.toThrow('the storage did not answer');
  storage.get = () => Promise.resolve(undefined);
  resume(undefined);
  await laptop.close();
});
