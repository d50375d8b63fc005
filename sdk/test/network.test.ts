import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Account } from '../src/gen/kindred/account/v1/account_pb.js';
import { Session } from '../src/gen/kindred/session/v1/session_pb.js';
import { memoryStorage } from '../src/index.js';
import { BACKOFF_MAX_MS } from '../src/limits.js';
import { Backoff } from '../src/rpc/backoff.js';
import { ctl, link, names, newAccount, newPhone, open, pair } from './support/devices.js';
import { Proxy } from './support/servers.js';

// The real limit would make the test of a silent stream take 40 s.
vi.mock('../src/limits.js', async (original) => ({ ...(await original<object>()), STREAM_IDLE_MS: 2_000 }));

test.each(['before the request', 'after the commit', 'after the stored reply expired'])(
  'a key rotation survives a crash %s',
  async (moment) => {
    const [proxy, storage] = [await Proxy.start(), memoryStorage()];
    const { phone, laptop } = await pair({ storage, url: proxy.url });
    const oldKey = laptop.deviceKey;
    const stored = async () => (await storage.get('device')) as { phase: { rotation?: { requestId: string } } };
    const lost =
      moment === 'before the request' ? proxy.goDown() : proxy.loseReply('RotateDeviceKey', { thenGoDown: true });
    const rotation = laptop.rotateKey().catch((error) => error.reason);
    await expect.poll(async () => (await stored()).phase.rotation).toBeDefined();
    await lost;
    await laptop.close();
    expect(await rotation).toBe('CLOSED');
    if (moment.endsWith('expired')) (await stored()).phase.rotation!.requestId = '77'.repeat(16);

    const restarted = await open('laptop', { storage });
    expect(await restarted.listDevices()).toHaveLength(2);
    await expect.poll(() => restarted.deviceKey).not.toEqual(oldKey);
    expect((await phone.listDevices())[1].deviceKey).toEqual(restarted.deviceKey);
  },
);

test('a registration whose reply was lost in a crash is finished by the next call', async () => {
  const [proxy, storage, account] = [await Proxy.start(), memoryStorage(), newAccount()];
  const first = await open('phone', { storage, url: proxy.url });
  first.register({ account }).catch(() => {});
  await proxy.loseReply('Register', { thenGoDown: true });
  await first.close();
  expect(await (await open('renamed', { storage })).register({ account })).toMatchObject({ account, role: 'primary' });
});

test('an outage keeps the session, and the watch resumes with what it missed', async () => {
  const proxy = await Proxy.start();
  const { phone, laptop, id } = await pair({ url: proxy.url });
  const events: string[] = [];
  laptop.on('connection', (connection) => events.push(connection));
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(1);
  proxy.goDown();
  await link(phone, await open('tablet'));
  await expect(laptop.signOut({ timeoutMs: 300 })).rejects.toMatchObject({ reason: 'UNREACHABLE', retryable: true });
  const controller = new AbortController();
  const aborted = laptop.listDevices({ signal: controller.signal });
  controller.abort(new Error('stop'));
  await expect(aborted).rejects.toBe(controller.signal.reason);
  await expect.poll(() => events).toEqual(['reconnecting']);
  expect(laptop.state.session?.id).toBe(id);

  proxy.comeBack();
  await expect.poll(() => names(laptop)).toEqual(['phone', 'laptop', 'tablet']);
  expect(events).toEqual(['reconnecting', 'online']);
  expect(proxy.requests(Session.method.watchAccount).map(({ fromSetVersion }) => fromSetVersion)).not.toContain(0n);
});

test('link reports an unreachable gateway, and its pairing starts once that is back', async () => {
  const proxy = await Proxy.start();
  proxy.goDown();
  const laptop = await open('laptop', { url: proxy.url, timeoutMs: 3000 });
  await expect(laptop.link()).rejects.toMatchObject({
    reason: 'UNREACHABLE',
    advice: expect.stringContaining(proxy.url),
  });
  proxy.comeBack();
  await expect.poll(() => laptop.state).toMatchObject({ connection: 'online', pairing: { step: 'offered' } });
});

test('a stream that falls silent is replaced', async () => {
  const proxy = await Proxy.start();
  const { phone, laptop, id } = await pair({ url: proxy.url });
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(1);
  proxy.silenceStreams();
  await phone.unlink(id);
  await expect.poll(() => laptop.state.status).toBe('signed-out');
});

test('a call with an old epoch is signed again under a new request id', async () => {
  const proxy = await Proxy.start();
  proxy.blocks = (method) => method === 'WatchAccount' || method === 'ListSessions';
  const phone = await newPhone({ url: proxy.url });
  for (const verb of ['lock', 'unlock']) await ctl('account', phone.state.session!.account, verb);
  await phone.setLimit(2);
  const proofs = proxy.requests(Account.method.setLimit).map(({ proof }) => proof!);
  expect(proofs.at(-1)!.authEpoch).toBeGreaterThan(proofs[0].authEpoch);
  expect(proofs.at(-1)!.requestId).not.toEqual(proofs[0].requestId);
});

test('closing a client ends its streams, even after a garbage collection', async () => {
  const proxy = await Proxy.start();
  const phone = await newPhone({ url: proxy.url });
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(1);
  setFlagsFromString('--expose-gc');
  for (let round = 0; round < 2; round++) {
    await phone.listDevices();
    runInNewContext('gc')();
  }
  await phone.close();
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(0);
});

test('a phone that became the primary without learning of it gets its session from recover', async () => {
  const [proxy, account, controller] = [await Proxy.start(), newAccount(), new AbortController()];
  const phone = await open('phone', { url: proxy.url });
  const lost = proxy.loseReply('Register', { thenGoDown: true });
  const registering = phone.register({ account, signal: controller.signal }).catch(String);
  await lost;
  controller.abort('gave up');
  expect(await registering).toBe('gave up');
  proxy.comeBack();
  const { id, role } = await phone.recover({ account });
  expect(role).toBe('primary');
  expect(await phone.listDevices()).toMatchObject([{ id }]);
});

test('delays grow up to a limit, vary, and respect the server', () => {
  const delays = (random: number) => {
    vi.spyOn(Math, 'random').mockReturnValue(random);
    const backoff = new Backoff();
    return [
      backoff.nextMs(),
      backoff.nextMs(),
      backoff.nextMs(60_000),
      ...Array.from({ length: 2_000 }, () => backoff.nextMs()),
    ];
  };
  expect(delays(0).slice(0, 4)).toEqual([50, 100, 60_000, 400]);
  expect(delays(0.5).slice(0, 4)).toEqual([75, 150, 90_000, 600]);
  expect(delays(1).at(-1)).toBe(BACKOFF_MAX_MS);
});

test('a page works behind a proxy whose CORS allow list lacks the app header', async () => {
  vi.stubGlobal('location', new URL('https://app.example.com'));
  onTestFinished(() => void vi.unstubAllGlobals());
  const [proxy, refused] = [await Proxy.start(), [] as string[]];
  proxy.blocks = (method, headers) => 'kindred-app' in headers && refused.push(method) > 0;
  const phone = await newPhone({ url: proxy.url, device: { name: 'phone', platform: 'ios', appVersion: '8.1.0' } });
  const { id } = await link(phone, await open('laptop'));
  await phone.unlink(id);
  expect(refused).not.toEqual([]);
  expect(refused).not.toContain('Unlink');
});
