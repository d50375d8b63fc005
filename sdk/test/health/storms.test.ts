// A lasting refusal causes few requests, and the device works again once its cause is gone.
import { createServer } from 'node:http';
import { expect, onTestFinished, test, vi } from 'vitest';
import { WebSocket, WebSocketServer } from 'ws';
import { Session } from '../../src/gen/kindred/session/v1/session_pb.js';
import { Backoff } from '../../src/rpc/backoff.js';
import { Gateway } from '../../src/rpc/gateway.js';
import { openWebSocket } from '../../src/websocket.js';
import { create } from '../server/support.js';
import { cluster, newPhone, refusal } from '../support/devices.js';
import { listen, Proxy } from '../support/servers.js';

/** Stops the clocks that refill budgets, and returns a function that advances them. */
function stopClocks(): (ms: number) => void {
  let monotonicMs = Math.ceil(performance.now());
  const offsetMs = Date.now() - monotonicMs;
  vi.spyOn(performance, 'now').mockImplementation(() => monotonicMs);
  vi.spyOn(Date, 'now').mockImplementation(() => monotonicMs + offsetMs);
  onTestFinished(() => void vi.restoreAllMocks());
  return (ms) => (monotonicMs += ms);
}

async function watchedPhone(send = fetch) {
  const proxy = await Proxy.start();
  const phone = await newPhone({ url: proxy.url, fetch: send });
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(1);
  const count = () => proxy.requests(Session.method.renewToken).length;
  const before = count();
  return { phone, proxy, renewals: () => count() - before, advance: stopClocks() };
}

test('an API that refuses some requests and all sockets causes three renewals, and then one a minute', async () => {
  const { phone, renewals, advance } = await watchedPhone();
  const server = createServer((from, to) => to.writeHead(Number(from.url!.slice(1))).end());
  new WebSocketServer({ server }).on('connection', (socket) => socket.close(4400, 'STALE TOKEN_KEY'));
  const url = await listen(server);
  for (const expected of [3, 4]) {
    for (let round = 0; round < 4; round++) {
      for (const status of [401, 200]) expect((await phone.fetch(`${url}/${status}`)).status).toBe(status);
      await refusal(openWebSocket(phone, url, { WebSocket }));
    }
    expect(renewals()).toBe(expected);
    advance(60_000);
  }
});

test('a gateway that refuses every token causes three renewals, and the watch slows down', async () => {
  let isBroken = false;
  const { phone, proxy, renewals } = await watchedPhone((url, init) => {
    const headers = new Headers(init?.headers);
    if (isBroken && headers.has('dpop')) headers.set('authorization', 'DPoP damaged');
    return fetch(url, { ...init, headers });
  });
  const delays = vi.spyOn(Backoff.prototype, 'nextMs').mockReturnValue(10);
  isBroken = true;
  proxy.goDown();
  proxy.comeBack();
  await expect.poll(() => delays.mock.calls.flat()).toContain(10_000);
  expect([renewals(), phone.state.failure?.reason]).toEqual([3, 'PROOF_INVALID']);
  isBroken = false;
  await expect.poll(() => phone.state.connection).toBe('online');
});

test('a refused renewal is not repeated for every call', async () => {
  const { phone, renewals, advance } = await watchedPhone();
  const { kindred } = create({ backendUrl: cluster.backend.urls, backendKey: cluster.backend.key });
  const change = { account: phone.state.session!.account, reason: 'test' };
  await kindred.lock(change);
  await expect.poll(() => phone.token({ renew: true }).catch((error) => error.reason)).toBe('ACCOUNT_LOCKED');
  const before = renewals();
  for (let calls = 0; calls < 20; calls++) await refusal(phone.token({ renew: true }));
  expect(renewals() - before).toBeLessThanOrEqual(5);
  await kindred.unlock(change);
  await expect.poll(() => (advance(5_000), phone.token({ renew: true }))).toBeTypeOf('string');
});

test.each<[string, ResponseInit, boolean, number]>([
  ['ends at once', { headers: { 'grpc-status': '0' } }, false, 21],
  ['breaks at once', { headers: { 'content-type': 'application/grpc-web' } }, false, 21],
  ['is repaired in vain', { status: 502 }, true, 46],
  ["meets a proxy's rate limit", { status: 429, headers: { 'retry-after': '3600' } }, false, 7],
])('a watch that %s backs off', async (_, reply, isRepaired, requestsInAMinute) => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  onTestFinished(() => void vi.useRealTimers());
  vi.spyOn(Math, 'random').mockReturnValue(0);
  const send = vi.fn(async () => new Response('', reply));
  const controller = new AbortController();
  const call = {
    method: Session.method.watchAccount,
    prepare: async () => ({ message: {} }),
    repair: async () => isRepaired,
  };
  const watching = new Gateway(new URL(cluster.url), send).watch(call, controller.signal).next();
  await vi.advanceTimersByTimeAsync(60_000);
  controller.abort();
  await expect(watching).rejects.toThrow();
  expect(send).toHaveBeenCalledTimes(requestsInAMinute);
});

test.each([
  ['follow', 'ends'],
  ['follow', 'breaks'],
  ['events', 'ends'],
  ['events', 'breaks'],
])('the feed %s backs off if each response %s after a checkpoint', async (feed, fate) => {
  stopClocks();
  vi.spyOn(Math, 'random').mockReturnValue(0.1);
  const timers = vi.spyOn(globalThis, 'setTimeout');
  const line = { type: 'checkpoint', cursor: '1', now_ms: Date.now(), sync: { oldest_age_ms: 0, newest_age_ms: 0 } };
  const body = `${JSON.stringify(line)}\n${fate === 'breaks' ? '{"type' : ''}`;
  const node = createServer((_, to) => to.setHeader('content-type', 'application/x-ndjson').end(body));
  const { kindred } = create({ backendUrl: await listen(node), backendKey: 'k'.repeat(32) });
  if (feed === 'follow') kindred.express();
  else void kindred.events()[Symbol.asyncIterator]().next();
  await expect
    .poll(() => timers.mock.calls.map(([, ms = 0]) => Math.round(ms)))
    .toEqual(expect.arrayContaining([55, 110, 220]));
});
