// The whole life of a phone. The file has a cluster of its own, whose waiting period no test can sit out.
import fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { checkCodeOf, parseCheckCode } from '../src/encoding/check-code.js';
import { pollDelayMs } from '../src/enrollment/recovery-polling.js';
import { AccountRecovery } from '../src/gen/kindred/account/v1/recovery_pb.js';
import { type Kindred, memoryStorage, type Recovery } from '../src/index.js';
import { create } from './server/support.js';
import type { Cluster } from './support/cluster.js';
import { ctl, link, names, newAccount, newPhone, open, pair, refusal } from './support/devices.js';
import { kindredBin, start } from './support/process.js';
import { Proxy, startServer } from './support/servers.js';

const HOUR_MS = 3_600_000;

let url: string;
let backend: Cluster['backend'];
let dev: ReturnType<typeof start>;
beforeAll(async () => {
  const flags = ['--port', '0', '--output', 'json', '--log', 'error', '--recovery-wait', '72h', '--reuse-deleted-ids'];
  dev = start(kindredBin(), ['dev', ...flags], { env: { ...process.env, KINDRED_ACCOUNTS__JOIN: 'approval' } });
  ({ url, backend } = JSON.parse(await dev.nextLine()));
});
afterAll(() => dev.stop());

/** Signs in on a phone that has to wait. The outcome is the session's role, or the reason of the error. */
async function waitingSignIn(phone: Kindred, account: string) {
  let outcome!: Promise<string>;
  const recovery = await new Promise<Recovery>((onWaiting, reject) => {
    outcome = phone.signIn({ account, onWaiting }).then(
      ({ role }) => role,
      (error) => (reject(error), error.reason),
    );
  });
  return { recovery, outcome };
}

describe('signing out', () => {
  test('companions stay and keep working, and the next sign-in does not wait', async () => {
    const { phone, laptop, account, id } = await pair({ url }, { url });
    const oldKey = phone.deviceKey;
    await Promise.all([phone.signOut(), phone.signOut()]);
    expect(phone.state.signedOut).toMatchObject({ reason: 'SELF_LOGOUT', by: { kind: 'self' } });
    expect(phone.deviceKey).toBeUndefined();
    await phone.signOut();

    await expect.poll(() => names(laptop)).toEqual(['laptop']);
    await laptop.rotateKey();
    expect(await laptop.listDevices()).toMatchObject([{ id, role: 'companion' }]);
    expect((await refusal(laptop.deleteAccount())).advice).toContain('call signIn on a phone');
    expect((await refusal(phone.register({ account }))).advice).toContain('call signIn');

    const statuses = new Set<string>();
    phone.on('change', ({ status }) => statuses.add(status));
    expect(await phone.signIn({ account })).toMatchObject({ account, role: 'primary' });
    expect(statuses).not.toContain('recovering');
    expect(phone.deviceKey).not.toEqual(oldKey);
    await expect.poll(() => names(laptop)).toEqual(['laptop', 'phone']);
    expect(await phone.unlink(id)).toBe('ended');
  });

  test('only the primary ends the companions with it', async () => {
    const { phone, laptop } = await pair({ url }, { url });
    expect((await refusal(laptop.signOut({ endCompanions: true }))).advice).toContain('unlinkOthers');
    await expect(phone.signOut({ endCompanions: 'no' as never })).rejects.toThrow('invalid endCompanions');
    expect((await refusal(phone.unlink(phone.state.session!.id))).advice).toContain('call signOut');
    await phone.signOut({ endCompanions: true });
    await phone.signOut({ endCompanions: true });
    await expect.poll(() => laptop.state.signedOut).toMatchObject({ reason: 'LOGOUT_OTHERS', by: { name: 'phone' } });
  });

  test('a sign-out that kept the companions does not pass for one that ends them', async () => {
    const proxy = await Proxy.start(url);
    const { phone, laptop } = await pair({ url }, { url: proxy.url });
    proxy.goDown();
    proxy.blocks = (method) => !['GetNonce', 'SignOutPrimary'].includes(method);
    const giveUp = new AbortController();
    const first = phone.signOut({ signal: giveUp.signal }).catch(() => {});
    await proxy.loseReply('SignOutPrimary', { thenGoDown: true });
    giveUp.abort();
    await first;
    proxy.comeBack();
    // The first call learns of the sign-out from the cluster, and the second from the storage.
    for (let call = 0; call < 2; call++) {
      expect((await refusal(phone.signOut({ endCompanions: true }))).advice).toContain('may still be linked');
    }
    expect(await laptop.listDevices()).toHaveLength(1);
  });

  test('the credentials stay until a tombstone arrives, also across a crash', async () => {
    const storage = memoryStorage();
    // This proxy stays down. Otherwise it could still forward the last request of the call that timed out.
    const broken = await Proxy.start(url);
    const offline = await newPhone({ url: broken.url, storage });
    broken.goDown();
    await expect(offline.signOut({ timeoutMs: 300 })).rejects.toMatchObject({ reason: 'UNREACHABLE' });
    await offline.close();

    const proxy = await Proxy.start(url);
    proxy.blocks = (method) => !['GetNonce', 'SignOutPrimary'].includes(method);
    const phone = await open('phone', { url: proxy.url, storage });
    const lost = proxy.loseReply('SignOutPrimary', { thenGoDown: true });
    const interrupted = phone.signOut().catch((error) => error.reason);
    await Promise.race([lost, interrupted]);
    await phone.close();
    expect([await interrupted, phone.state.status]).toEqual(['CLOSED', 'linked']);

    const restarted = await open('phone', { url, storage });
    await expect.poll(() => restarted.state.signedOut?.reason).toBe('SELF_LOGOUT');
  });

  test('the primary of a locked account ends only itself', async () => {
    const { phone, laptop, account } = await pair();
    await ctl('account', account, 'lock');
    const locked = await refusal(phone.signOut({ endCompanions: true }));
    expect([locked.reason, locked.advice]).toEqual([
      'ACCOUNT_LOCKED',
      expect.stringContaining('without endCompanions'),
    ]);
    await phone.signOut();
    await ctl('account', account, 'unlock');
    await expect.poll(() => names(laptop)).toEqual(['laptop']);
  });

  test("after the backend's sign-out of the phone, the next one waits", async () => {
    const phone = await newPhone({ url });
    const { account, id } = phone.state.session!;
    await create({ backendUrl: backend.urls, backendKey: backend.key }).kindred.signOut({
      account,
      session: id,
      reason: 'lost',
    });
    const { recovery } = await waitingSignIn(await open('new phone', { url }), account);
    expect(recovery.readyAt).toBeGreaterThan(Date.now() + 71 * HOUR_MS);
  });

  test('a gateway that does not forward the call is named as the cause', async () => {
    const narrow = await startServer('gateway', '--open-registration', '--allow-method', 'Account,Session,Nonces');
    const phone = await newPhone({ url: narrow });
    expect((await refusal(phone.signOut())).advice).toMatch(/SignOutPrimary.*allow list/);
    expect(await phone.listDevices()).toHaveLength(1);
  });
});

describe('signing in', () => {
  test('the first sign-in registers, and a repeat returns the same session', async () => {
    const [phone, account] = [await open('phone', { url }), newAccount()];
    expect((await refusal(phone.recover({ account }))).advice).toContain('call signIn to create it');
    const session = await phone.signIn({ account });
    expect(await phone.signIn({ account })).toEqual(session);
    await expect(phone.signIn({ account: 'other' })).rejects.toMatchObject({ reason: 'ALREADY_LINKED' });
    await expect(phone.signIn({ account: '' })).rejects.toThrow('invalid account');
  });

  test('a session that ended while the app was closed is not returned', async () => {
    const [proxy, storage] = [await Proxy.start(url), memoryStorage()];
    const phone = await newPhone({ url, storage });
    const { account, id } = phone.state.session!;
    const before = await storage.get('device');
    await phone.signOut();
    await phone.close();
    await storage.set('device', before);
    proxy.blocks = (method) => method === 'ListSessions';
    expect((await (await open('phone', { url: proxy.url, storage })).signIn({ account })).id).not.toBe(id);
  });

  test('a session of another cluster is neither returned nor discarded', async () => {
    const storage = memoryStorage();
    const before = await newPhone({ storage });
    await before.close();
    const phone = await open('phone', { url, storage });
    expect((await refusal(phone.signIn({ account: before.state.session!.account }))).reason).toBe('CLUSTER_MISMATCH');
    const error = await refusal(phone.link());
    expect([error.reason, phone.state.status]).toEqual(['CLUSTER_MISMATCH', 'linked']);
    expect((await phone.diagnose(error)).advice).toEqual(['KEEP_SESSION']);
    await phone.reset();
    await phone.signIn({ account: before.state.session!.account });
    expect(await phone.listDevices()).toHaveLength(1);
  });

  test('a deleted id becomes a new account, which an old companion does not join', async () => {
    const storage = memoryStorage();
    const { phone, laptop, account } = await pair({ url, storage }, { url });
    await laptop.close();
    await phone.deleteAccount();
    const { id } = await phone.signIn({ account });
    const restarted = await open('laptop', { url, storage });
    await expect.poll(() => restarted.state.signedOut?.reason).toBe('ACCOUNT_DELETED');
    expect(await phone.listDevices()).toMatchObject([{ id }]);
    await link(phone, restarted);
    await phone.deleteAccount();
    expect(await phone.register({ account })).toMatchObject({ account, role: 'primary' });
  });

  test('by default, a deleted id is refused with the setting that would allow it', async () => {
    const phone = await newPhone();
    const { account } = phone.state.session!;
    await phone.deleteAccount();
    const error = await refusal(phone.signIn({ account }));
    expect([error.reason, error.advice]).toEqual(['ACCOUNT_EXISTS', expect.stringContaining('reuse_deleted_ids')]);
  });
});

describe('moving to a new phone', () => {
  test('the old phone approves it by its check code', async () => {
    const { phone, laptop, account } = await pair({ url }, { url });
    expect(await phone.approveRecovery('123456')).toBe(false);
    const { recovery, outcome } = await waitingSignIn(await open('new phone', { url }), account);
    const { checkCode } = recovery;
    await expect.poll(() => phone.state.recovery).toMatchObject({ checkCode, device: { name: 'new phone' } });

    const wrong = checkCode.replace(/.$/, (digit) => String((Number(digit) + 1) % 10));
    await expect(phone.approveRecovery(wrong)).rejects.toMatchObject({ reason: 'CODE_MISMATCH' });
    await expect(phone.approveRecovery('12345')).rejects.toThrow('six digits');
    expect((await refusal(laptop.approveRecovery(checkCode))).advice).toContain('use the old phone');
    expect(await phone.approveRecovery(` ${checkCode.slice(0, 3)} ${checkCode.slice(3)}\n`)).toBe(true);
    expect(await outcome).toBe('primary');
    await expect.poll(() => phone.state.signedOut).toMatchObject({ reason: 'PRIMARY_REPLACED' });
    await expect.poll(() => names(laptop)).toEqual(['laptop', 'new phone']);
    expect((await refusal(phone.signOut({ endCompanions: true }))).advice).toContain('signIn with endCompanions');
  });

  test('an approval does not pass to a recovery that replaced the one shown', async () => {
    const phone = await newPhone({ url });
    const { account } = phone.state.session!;
    const shown = await waitingSignIn(await open('new phone', { url }), account);
    const stranger = await open('stranger', { url });
    const other = await waitingSignIn(stranger, account);
    expect(await phone.approveRecovery(shown.recovery.id)).toBe(false);
    expect((await waitingSignIn(stranger, account)).recovery.id).toBe(other.recovery.id);
    expect(await phone.approveRecovery(other.recovery.id)).toBe(true);
    expect([await shown.outcome, await other.outcome]).toEqual(['RECOVERY_ENDED', 'primary']);
  });

  test('a phone that has waited for days polls again when the app opens', async () => {
    const [proxy, storage, phone] = [await Proxy.start(url), memoryStorage(), await newPhone({ url })];
    const first = await open('new phone', { url, storage });
    const { recovery } = await waitingSignIn(first, phone.state.session!.account);
    await first.close();
    ((await storage.get('device')) as { phase: { attendedAt: number } }).phase.attendedAt -= 48 * HOUR_MS;

    const second = await open('new phone', { url: proxy.url, storage });
    await expect.poll(() => proxy.requests(AccountRecovery.method.completeRecovery).length).toBeGreaterThan(1);
    expect(second.state.recovery?.checkCode).toBe(recovery.checkCode);
    await phone.approveRecovery(recovery.id);
    await expect.poll(() => second.state.session?.role).toBe('primary');
  });

  test("after the old phone's sign-out, a phone that was waiting signs in at once", async () => {
    const [phone, next] = [await newPhone({ url }), await open('new phone', { url })];
    const { account } = phone.state.session!;
    const { outcome } = await waitingSignIn(next, account);
    await phone.signOut();
    expect(await next.signIn({ account })).toMatchObject({ role: 'primary' });
    expect(await outcome).toBe('RECOVERY_ENDED');
  });

  test('polling is quick at first, cheap over three days, and ends with the waiting period', () => {
    let [waitedMs, polls] = [0, 0];
    for (; waitedMs < 72 * HOUR_MS; polls++) waitedMs += pollDelayMs(72 * HOUR_MS - waitedMs, waitedMs);
    expect(waitedMs).toBeCloseTo(72 * HOUR_MS);
    expect(polls).toBeLessThan(1_500);
    expect([0, 600_000].map((unattendedMs) => pollDelayMs(HOUR_MS, unattendedMs))).toEqual([2_000, 6_000]);
  });

  test('a check code is read as people type it, and other text is refused', () => {
    expect(['ffffffff', '0000002a'].map((start) => checkCodeOf(start + 'ab'.repeat(12)))).toEqual(['967295', '000042']);
    const codes = fc.stringMatching(/^\d{6}$/);
    const separators = fc.constantFrom('', ' ', '-', '–', '\u00a0', '\u200b', '\r\n', '\ufeff');
    const typed = fc.property(codes, separators, (code, separator) => {
      expect(parseCheckCode(separator + [...code].join(separator) + separator)).toBe(code);
    });
    const damaged = fc.property(codes, fc.stringMatching(/^[\da-z.]{1,4}$/), (code, extra) => {
      expect(() => parseCheckCode(code + extra)).toThrow('INVALID_REQUEST');
    });
    for (const property of [typed, damaged]) fc.assert(property, { seed: 1 });
    expect(parseCheckCode('１２３４５６')).toBe('123456');
    expect(() => parseCheckCode(123456 as never)).toThrow('as text');
  });
});

test('a join that needs an approval keeps one code in all tabs and after a reload', async () => {
  const phone = await newPhone({ url });
  const storage = memoryStorage();
  const codes: string[] = [];
  const onCode = (code: string) => codes.push(code);
  const login = { account: phone.state.session!.account, ifOwned: 'join', lifetimeMs: HOUR_MS, onCode } as const;
  const tabs = [await open('tablet', { url, storage }), await open('tablet', { url, storage })];
  const closed = tabs.map((tab) => refusal(tab.signIn(login)));
  await expect.poll(() => codes).toHaveLength(2);
  await Promise.all([...tabs.map((tab) => tab.close()), ...closed]);

  const joining = (await open('tablet', { url, storage })).join(login);
  await expect.poll(() => codes).toEqual(Array(3).fill(codes[0]));
  await expect.poll(() => phone.state.linkRequest?.device.name).toBe('tablet');
  const request = await phone.scan(codes[0]);
  expect(request.lifetimeMs).toBe(HOUR_MS);
  const { id } = await request.approve();
  expect(await joining).toMatchObject({ id, role: 'companion' });
  expect(phone.state.recovery).toBeUndefined();
});
