import { generateKeyPairSync, sign } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { memoryStorage, type SignedOut } from '../src/index.js';
import {
  ALGORITHMS,
  ctl,
  link,
  names,
  newAccount,
  newPhone,
  open,
  pair,
  temporaryDirectory,
} from './support/devices.js';
import { startServer } from './support/servers.js';

test.each(ALGORITHMS)('a rotation from a %s key keeps the session, and fails no concurrent call', async (algorithm) => {
  const { phone, laptop, id } = await pair({ algorithm });
  const oldKey = phone.deviceKey;
  const other = ALGORITHMS.find((each) => each !== algorithm);
  await Promise.all([phone.rotateKey({ algorithm: other }), phone.listDevices(), phone.pin(id), laptop.rotateKey()]);
  expect(phone.deviceKey).not.toHaveLength(oldKey!.length);
  const keys = [phone.deviceKey, laptop.deviceKey];
  await expect.poll(() => laptop.state.devices.map(({ deviceKey }) => deviceKey)).toEqual(keys);
  expect(await laptop.listDevices()).toMatchObject([{ pinned: false }, { pinned: true }]);
  await link(phone, await open('tablet'));
  await expect.poll(() => names(phone)).toHaveLength(3);
});

test('an unlinked device learns why, when and by whom, also after a restart', async () => {
  const storage = memoryStorage();
  const { phone, laptop, id, account } = await pair({ storage });
  const oldKey = laptop.deviceKey;
  const events: SignedOut[] = [];
  laptop.on('signed-out', (signedOut) => events.push(signedOut));
  expect(await phone.unlink(id)).toBe('ended');
  const by = { kind: 'device', id: phone.state.session!.id, name: 'phone' };
  const expected = { account, reason: 'USER_UNLINKED_FROM_PRIMARY', by, endedAt: expect.any(Number) };
  await expect.poll(() => events).toMatchObject([expected]);
  await expect(laptop.token()).rejects.toMatchObject({ reason: 'SIGNED_OUT' });
  await laptop.close();

  const restarted = await open('laptop', { storage });
  expect(restarted.state).toMatchObject({ status: 'signed-out', signedOut: events[0], devices: [] });
  expect(restarted.deviceKey).toBeUndefined();
  expect((await link(phone, restarted)).id).not.toBe(id);
  expect(restarted.deviceKey).not.toEqual(oldKey);
});

test('a new phone recovers the account across a restart, and companions stay', async () => {
  const { phone, laptop, account } = await pair();
  const options = { storage: memoryStorage() };
  const first = await open('new phone', options);
  const interrupted = first.recover({ account }).catch((error) => error.reason);
  await expect.poll(() => first.state.status).toBe('recovering');
  await first.close();
  expect(await interrupted).toBe('CLOSED');
  await expect.poll(() => laptop.state.recovery).toMatchObject({ device: { name: 'new phone' }, endCompanions: false });

  const second = await open('new phone', options);
  await expect.poll(() => second.state.session).toMatchObject({ account, role: 'primary' });
  await expect.poll(() => phone.state.signedOut?.reason).toBe('PRIMARY_REPLACED');
  await expect.poll(() => [names(laptop), laptop.state.recovery]).toEqual([['laptop', 'new phone'], undefined]);
  await link(second, await open('tablet'));
});

test("registration, recovery and sign-in carry the identity provider's JWT", async () => {
  const { publicKey, privateKey } = generateKeyPairSync('ed25519');
  const jwks = join(temporaryDirectory(), 'jwks.json');
  writeFileSync(jwks, JSON.stringify({ keys: [{ ...publicKey.export({ format: 'jwk' }), kid: 'one' }] }));
  const [iss, aud, account] = ['https://id.example', 'kindred', newAccount()];
  const logIn = () => {
    const iat = Math.floor(Date.now() / 1000);
    const parts = [
      { alg: 'EdDSA', kid: 'one' },
      { iss, aud, sub: account, iat, exp: iat + 600 },
    ];
    const input = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
    return `${input}.${sign(null, Buffer.from(input), privateKey).toString('base64url')}\n`;
  };
  const ownerToken = logIn();
  const url = await startServer('gateway', '--jwks', jwks, '--jwt-issuer', iss, '--jwt-audience', aud);

  const [phone, next] = [await open('phone', { url }), await open('new phone', { url })];
  const refusal = { reason: 'PROOF_INVALID', metadata: { credential: 'owner_token' } };
  await expect(phone.register({ account })).rejects.toMatchObject(refusal);
  await phone.register({ account, ownerToken });
  await expect(next.recover({ account })).rejects.toMatchObject(refusal);
  const outcome = next.recover({ account, ownerToken }).catch((error) => error.reason);
  await expect.poll(() => [phone.state.recovery?.device.name, next.state.status]).toEqual(['new phone', 'recovering']);
  await next.abandonRecovery();
  expect(await outcome).toBe('RECOVERY_ENDED');
  await phone.signOut();
  await expect(next.signIn({ account })).rejects.toMatchObject(refusal);
  // The test cluster allows joins, so the sign-out has outdated the first login.
  expect(await next.signIn({ account, ownerToken: logIn() })).toMatchObject({ role: 'primary' });
});

test('an objection ends a recovery', async () => {
  const { phone, laptop, account } = await pair();
  expect(await laptop.objectToRecovery()).toBe(false);
  const outcome = (await open('stranger')).recover({ account, endCompanions: true }).catch((error) => error.reason);
  await expect.poll(() => laptop.state.recovery?.endCompanions).toBe(true);
  expect(await laptop.objectToRecovery()).toBe(true);
  expect(await outcome).toBe('RECOVERY_OBJECTED');
  expect(await phone.listDevices()).toHaveLength(2);
});

test('a device that was offline when it was signed out learns of it from its next call', async () => {
  const storage = memoryStorage();
  const { phone, laptop } = await pair({ storage });
  await laptop.close();
  await phone.unlinkOthers();
  const restarted = await open('laptop', { storage });
  await expect.poll(() => restarted.state.signedOut).toMatchObject({ reason: 'LOGOUT_OTHERS', by: { name: 'phone' } });
});

test('refusals and an account lock keep the credentials', async () => {
  const { phone, laptop, account } = await pair();
  await expect(laptop.unlinkOthers()).rejects.toMatchObject({ reason: 'QUARANTINED_ACTOR' });
  await expect(phone.unlink(phone.state.session!.id)).rejects.toMatchObject({ reason: 'CALLER_NOT_ALLOWED' });
  await expect(phone.unlink('00'.repeat(16))).rejects.toMatchObject({ reason: 'SESSION_UNKNOWN' });
  await expect(phone.unlink('laptop')).rejects.toMatchObject({ reason: 'INVALID_REQUEST', metadata: { field: 'id' } });
  await ctl('account', account, 'lock');
  await expect.poll(() => laptop.state.locked).toBe(true);
  const key = laptop.deviceKey;
  await expect(laptop.rotateKey()).rejects.toMatchObject({ reason: 'ACCOUNT_LOCKED' });
  await ctl('account', account, 'unlock');
  await expect.poll(() => laptop.state.locked).toBe(false);
  expect(laptop.deviceKey).toEqual(key);
  await laptop.signOut();
  expect(laptop.state.signedOut).toMatchObject({ reason: 'SELF_LOGOUT', by: { kind: 'self' } });
});

test('deleting the account signs out all devices', async () => {
  const { phone, laptop } = await pair();
  await phone.deleteAccount();
  expect(phone.state.signedOut?.reason).toBe('ACCOUNT_DELETED');
  await expect.poll(() => laptop.state.signedOut?.reason).toBe('ACCOUNT_DELETED');
});

test('an account has one primary, and a device one session', async () => {
  const phone = await newPhone();
  const { account, id } = phone.state.session!;
  expect(await phone.register({ account })).toMatchObject({ id });
  await expect(phone.register({ account: 'other' })).rejects.toMatchObject({ reason: 'ALREADY_LINKED' });
  const other = await open('other');
  await expect(other.register({ account })).rejects.toMatchObject({ reason: 'ACCOUNT_EXISTS' });
  await expect(other.register({ account: 'é'.repeat(33) })).rejects.toThrow('invalid account');
  await expect(other.link({ device: { name: 'é'.repeat(65) } })).rejects.toThrow('invalid device.name');
  await expect(other.listDevices()).rejects.toMatchObject({ reason: 'NOT_LINKED' });
});

test('a device signs only for its pinned cluster, until it is reset', async () => {
  const storage = memoryStorage();
  const first = await open('phone', { storage, clusterId: 'c1'.repeat(16) });
  await expect(first.register({ account: 'pinned' })).rejects.toMatchObject({ reason: 'CLUSTER_MISMATCH' });
  await first.close();
  await expect(open('phone', { storage, clusterId: 'c2'.repeat(16) })).rejects.toThrow('CLUSTER_MISMATCH');
  const second = await open('phone', { storage });
  await expect(second.link()).rejects.toMatchObject({ reason: 'CLUSTER_MISMATCH' });
  await second.reset();
  expect(await link(await newPhone(), second)).toMatchObject({ role: 'companion' });
});
