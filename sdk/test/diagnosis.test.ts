import { createServer } from 'node:http';
import fc from 'fast-check';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Pairing } from '../src/gen/kindred/pairing/v1/pairing_pb.js';
import { Stage, Status } from '../src/gen/kindred/status/v1/status_pb.js';
import { memoryStorage, parseQr } from '../src/index.js';
import { clockAheadMs } from '../src/status/summary.js';
import { link, newAccount, newPhone, offer, open, pair, refusal } from './support/devices.js';
import { inLineHeaders } from './support/refusals.js';
import { listen, Proxy, startServer } from './support/servers.js';

const HOUR_MS = 3_600_000;

/** A gateway that allows this many tickets a minute, and has none left. */
async function exhaustedGateway(perMinute: number): Promise<string> {
  const url = await startServer('gateway', '--open-registration', '--anonymous-writes-per-minute', String(perMinute));
  const request = { method: 'POST', headers: { 'content-type': 'application/grpc-web' }, body: new Uint8Array(5) };
  const send = () => fetch(`${url}/kindred.pairing.v1.Pairing/OpenTicket`, request);
  while ((await send()).headers.get('grpc-status') !== '8');
  return url;
}

test('a failed link is diagnosed on both devices, with what each saw', async () => {
  const [phoneProxy, tabletProxy] = [await Proxy.start(), await Proxy.start()];
  const { phone } = await pair({}, { url: phoneProxy.url });
  await phone.setLimit(1);
  const tablet = await open('tablet', { url: tabletProxy.url, device: { platform: 'ipad', appVersion: '2.1' } });
  const { qr, outcome } = await offer(tablet);
  const request = await phone.scan(qr);
  await expect.poll(() => tablet.state.pairing?.step).toBe('scanned');
  for (const error of [await refusal(request.approve()), await refusal(outcome)]) {
    expect(error.reason).toBe('COMPANION_LIMIT_REACHED');
    expect(await error.diagnosis).toMatchObject({ cause: 'ACCOUNT', source: 'server', clockAheadMs: 0 });
  }
  const report = { error: 'COMPANION_LIMIT_REACHED', platform: 'ipad', appVersion: '2.1', region: parseQr(qr).region };
  expect(phoneProxy.requests(Status.method.diagnose)).toMatchObject([{ ...report, stage: Stage.APPROVE }]);
  expect(tabletProxy.requests(Status.method.diagnose)).toMatchObject([{ ...report, policyVersion: 0n }]);
  expect(await tablet.diagnose()).toMatchObject({ cause: 'ACCOUNT' });
});

test("a person's decision or typing mistake is not diagnosed", async () => {
  const [phone, laptop] = [await newPhone(), await open('laptop')];
  const { qr, outcome } = await offer(laptop);
  await (await phone.scan(qr)).deny();
  expect((await refusal(outcome)).diagnosis).toBeUndefined();
  expect((await refusal(phone.scan('not a code'))).diagnosis).toBeUndefined();

  const waiting = laptop.link({ timeoutMs: 200 }).catch(() => {});
  await Promise.all([offer(laptop), waiting]);
  const error = await refusal(laptop.link({ timeoutMs: 200 }));
  expect([error.reason, error.diagnosis]).toEqual(['TIMED_OUT', undefined]);
});

test('a wrong clock is measured and named', async () => {
  // The failures that other tests cause can open a fault for their platform, which would take precedence.
  const laptop = await open('laptop', { device: { platform: 'sundial' } });
  vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + HOUR_MS, shouldAdvanceTime: true });
  onTestFinished(() => void vi.useRealTimers());
  const diagnosis = await laptop.diagnose({ reason: 'PROOF_INVALID' }, { stage: 'session' });
  expect(diagnosis.cause).toBe('LOCAL_CLOCK');
  expect(Math.round(diagnosis.clockAheadMs! / HOUR_MS)).toBe(1);
});

test('a slow round trip is never taken for a clock offset', () => {
  const ms = fc.nat(HOUR_MS);
  const property = fc.property(fc.integer(), ms, ms, (aheadMs, thereMs, backMs) => {
    const measured = clockAheadMs(aheadMs, aheadMs + thereMs + backMs, thereMs);
    return Math.abs(measured) <= Math.abs(aheadMs) && Math.abs(measured - aheadMs) <= thereMs + backMs;
  });
  fc.assert(property, { seed: 1 });
});

test('without an answer from the gateway, the result says that it cannot tell', async () => {
  const proxy = await Proxy.start();
  const laptop = await open('laptop', { url: proxy.url });
  expect(await laptop.status()).toMatchObject({ incidents: [], clockAheadMs: 0 });
  proxy.goDown();
  expect(await laptop.status()).toMatchObject({ condition: 'unreachable', partial: true });
  const error = await refusal(laptop.link({ timeoutMs: 3000 }));
  expect(await error.diagnosis).toMatchObject({ cause: 'UNKNOWN', source: 'local', evidence: [] });
  expect(await error.diagnosis).toMatchObject({
    advice: ['KEEP_SESSION', 'WAIT'],
    steps: ['REFRESH', 'CHECK_CLOCK', 'OTHER_NETWORK'],
  });
});

test('a timeout is no evidence against the network, and gets the safe steps', async () => {
  const laptop = await open('laptop', { device: { platform: 'web' } });
  expect(await laptop.diagnose({ reason: 'TIMED_OUT' }, { stage: 'history' })).toMatchObject({
    cause: 'UNKNOWN',
    steps: ['REFRESH', 'OTHER_BROWSER', 'PRIVATE_WINDOW', 'CHECK_CLOCK', 'OTHER_NETWORK'],
  });
});

test('a gateway without a cluster is a fault of the server', async () => {
  const notANode = await listen(createServer().on('connection', (socket) => socket.destroy()));
  const url = await startServer('gateway', '--open-registration', '--address', new URL(notANode).host);
  const laptop = await open('laptop', { url });
  expect((await laptop.status()).condition).toBe('unreachable');
  const error = await refusal(laptop.link({ timeoutMs: 3000 }));
  expect(await error.diagnosis).toMatchObject({ cause: 'SERVER', source: 'local', advice: ['KEEP_SESSION', 'WAIT'] });
});

test('a diagnosis that hangs delays neither the error nor closing the client', async () => {
  const laptop = await open('laptop', { url: await listen(createServer()) });
  const error = await refusal(laptop.link({ timeoutMs: 100 }));
  expect(await Promise.race([error.diagnosis, 'pending'])).toBe('pending');
  await laptop.close();
  expect(await error.diagnosis).toMatchObject({ cause: 'UNKNOWN', source: 'local' });
});

test('bad arguments are named', async () => {
  const laptop = await open('laptop');
  await expect(laptop.diagnose(undefined, { stage: 'qr' as never })).rejects.toThrow('invalid stage');
  await expect(laptop.diagnose(undefined, { region: 'r'.repeat(65) })).rejects.toThrow('invalid region');
  await expect(laptop.diagnose(undefined, { policyVersion: 1.5 })).rejects.toThrow('invalid policyVersion');
  await expect((await newPhone()).unlinkOthers({ confirmIncident: 'yes\n' })).rejects.toThrow('confirmIncident');
});

test('a rate limit is waited out, and shows as busy meanwhile', async () => {
  const phone = await newPhone();
  const proxy = await Proxy.start(await exhaustedGateway(20));
  const laptop = await open('laptop', { url: proxy.url });
  const scopes = new Set<string | undefined>();
  laptop.on('change', ({ busy }) => busy && scopes.add(`${busy.reason} ${busy.scope}`));
  const { qr, outcome } = await offer(laptop);
  expect([[...scopes], laptop.state.busy]).toEqual([['RATE_LIMITED address'], undefined]);
  // At most one refusal before the admitted attempt.
  expect(proxy.requests(Pairing.method.openTicket).length).toBeLessThanOrEqual(2);
  await (await phone.scan(qr)).approve();
  await outcome;
});

test('a call in line ends at its deadline, and the pairing keeps its place', async () => {
  let isFull = true;
  const send: typeof fetch = async (url, init) =>
    isFull && (url as string).endsWith('/OpenTicket')
      ? new Response('', { headers: inLineHeaders() })
      : fetch(url, init);
  const laptop = await open('laptop', { fetch: send, timeoutMs: 2_000 });
  const codes: string[] = [];
  laptop.link({ timeoutMs: Infinity, onQr: (qr) => void codes.push(qr) }).catch(() => {});
  await expect.poll(() => laptop.state.busy?.metadata.waiting).toBe('true');
  const { deviceKey } = laptop;
  for (const error of await Promise.all([refusal(laptop.link()), refusal(laptop.link({ timeoutMs: 2_100 }))])) {
    expect(error).toMatchObject({ reason: 'OVERLOADED', retryable: true, metadata: { waiting: 'true' } });
  }
  isFull = false;
  await expect.poll(() => codes).not.toEqual([]);
  expect(laptop.deviceKey).toEqual(deviceKey);
});

test('at the deadline, a rate limit is reported as itself', async () => {
  const proxy = await Proxy.start(await exhaustedGateway(1));
  const [laptop, phone] = [await open('laptop', { url: proxy.url }), await open('phone', { url: proxy.url })];
  laptop.link().catch(() => {});
  await expect.poll(() => laptop.state.busy).toBeDefined();
  const error = await refusal(laptop.link({ timeoutMs: 500 }));
  expect(error).toMatchObject({ reason: 'RATE_LIMITED', scope: 'address', retryable: true });
  expect((await error.diagnosis)!.source).toBe('server');
  expect(proxy.requests(Status.method.diagnose)).toMatchObject([{ stage: Stage.OPEN, scope: 'address' }]);
  expect(proxy.requests(Pairing.method.openTicket)).toHaveLength(1);

  const controller = new AbortController();
  const registration = phone.register({ account: newAccount(), signal: controller.signal }).catch(() => {});
  await expect.poll(() => phone.state.busy?.scope).toBe('address');
  controller.abort();
  await registration;
  expect(phone.state.busy).toBeUndefined();
});

test("a device that was signed out reports its account's region, whose incident may forbid a new link", async () => {
  const [proxy, phone] = [await Proxy.start(), await newPhone()];
  const laptop = await open('laptop', { url: proxy.url });
  const { id } = await link(phone, laptop);
  // A companion learns the region with the list of devices.
  await expect.poll(() => laptop.state.devices.length).toBe(2);
  await phone.unlink(id);
  await expect.poll(() => laptop.state.status).toBe('signed-out');
  await laptop.diagnose();
  const [report] = proxy.requests(Status.method.diagnose);
  expect(report).toMatchObject({ error: 'SIGNED_OUT', homeRegion: expect.stringMatching(/./) });
});

test('a linked device whose storage fails for a moment is told to keep its session', async () => {
  const storage = memoryStorage();
  const { laptop } = await pair({ storage });
  const read = vi.spyOn(storage, 'get').mockRejectedValue(new Error('the connection was lost'));
  const error = await refusal(laptop.link());
  read.mockRestore();
  expect([error.reason, (await error.diagnosis)?.advice[0]]).toEqual(['STORAGE_FAILED', 'KEEP_SESSION']);
});
