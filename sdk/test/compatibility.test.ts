// What the SDK of each release stored still opens. Release 0.1.0 had no SDK, and the Rust tests open its key files.
import { chmodSync, cpSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, onTestFinished, test } from 'vitest';
import { keyValueStorage, softwareSigner } from '../src/native/index.js';
import { fileStorage } from '../src/node.js';
import type { Cluster } from './support/cluster.js';
import { names, open, temporaryDirectory } from './support/devices.js';
import { kindredBin, start } from './support/process.js';

const path = (relative: string) => fileURLToPath(new URL(relative, import.meta.url));

/** Runs a copy of a release's cluster until the test ends. */
async function startReleased(release: string): Promise<Cluster & { copy: string }> {
  const copy = temporaryDirectory();
  cpSync(path(`../../tests/fixtures/${release}`), copy, { recursive: true });
  // Git does not keep the file's mode.
  chmodSync(join(copy, 'cluster/key-encryption-key'), 0o600);
  const flags = ['--port', '0', '--output', 'json', '--log', 'error', '--data', join(copy, 'cluster')];
  const dev = start(kindredBin(), ['dev', ...flags]);
  onTestFinished(() => dev.stop());
  return { ...JSON.parse(await dev.nextLine()), copy };
}

/** Opens the stored phone and laptop, whose keys are Ed25519 and P-256, and lets them finish their handoff. */
async function resumeStoredDevices(url: string, copy: string) {
  const stored = (name: string) => open(name, { url, storage: fileStorage(join(copy, 'sdk', name)) });
  const [phone, laptop] = [await stored('phone'), await stored('laptop')];

  expect(phone.state.session).toMatchObject({ account: 'erin', role: 'primary' });
  expect(laptop.state.session).toMatchObject({ account: 'erin', role: 'companion', envelope: Uint8Array.of(1, 2, 3) });
  expect([names(laptop), phone.deviceKey!.length, laptop.deviceKey!.length]).toEqual([['phone', 'laptop'], 32, 33]);

  const received: number[] = [];
  const [{ companion, manifest }] = await phone.handoff.pending();
  const ends = await Promise.all([
    phone.handoff.send(companion, { manifest, sendChunk: () => {} }),
    laptop.handoff.receive({ receiveChunk: (index) => received.push(index) }),
  ]);
  expect([ends.map(({ state }) => state), received]).toEqual([
    ['completed', 'completed'],
    [2, 3],
  ]);
  expect(await laptop.token()).not.toBe('');
}

test('devices stored by 0.2.0 are still linked, and finish their handoff', async () => {
  const { url, copy } = await startReleased('0.2.0');
  await resumeStoredDevices(url, copy);
});

/** Opens the phone that is in the stores of React Native, and signs it out. */
async function resumeNativePhone(url: string, copy: string) {
  const items = new Map<string, string>(
    Object.entries(JSON.parse(readFileSync(join(copy, 'sdk/native.json'), 'utf8'))),
  );
  const store = {
    getItem: items.get.bind(items),
    setItem: items.set.bind(items),
    removeItem: items.delete.bind(items),
  };
  const native = await open('native', { url, storage: keyValueStorage(store), signer: softwareSigner(store) });
  expect(native.state.session).toMatchObject({ account: 'ivan', role: 'primary' });
  await native.signOut();
  expect(native.state.signedOut?.reason).toBe('SELF_LOGOUT');
}

test('devices stored by 0.3.0 are still linked, in files and in the stores of React Native', async () => {
  const { url, copy } = await startReleased('0.3.0');
  await resumeStoredDevices(url, copy);
  await resumeNativePhone(url, copy);
});

test('devices stored by 0.4.0 are still linked, also one that has joined, and one stays signed out', async () => {
  const { url, copy } = await startReleased('0.4.0');
  await resumeStoredDevices(url, copy);
  await resumeNativePhone(url, copy);

  // A year after its join, this session has ended by its lifetime. What the device has stored is read offline.
  const offline = { url, fetch: () => Promise.reject(new TypeError('offline')) };
  const stored = (name: string) => open(name, { ...offline, storage: fileStorage(join(copy, 'sdk', name)) });
  const joined = await stored('joined');
  expect(joined.state.session).toMatchObject({ account: 'nina', role: 'companion', expiresAt: expect.anything() });
  expect((await stored('left')).state.signedOut?.reason).toBe('SELF_LOGOUT');
});
