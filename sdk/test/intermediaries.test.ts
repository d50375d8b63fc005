// What stands between the SDK and a server: proxies, redirects and the platform itself.
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import { expect, onTestFinished, test, vi } from 'vitest';
import { link, newPhone, open, refusal } from './support/devices.js';
import { listen, Proxy } from './support/servers.js';

test.each(['body', 'all'] as const)(
  'behind a proxy that buffers (%s), a device links and signs out',
  async (buffers) => {
    const [proxy, phone] = [await Proxy.start(), await newPhone()];
    proxy.buffers = buffers;
    const laptop = await open('laptop', { url: proxy.url });
    const { id } = await link(phone, laptop);
    await link(phone, await open('tablet'));
    await expect.poll(() => laptop.state.devices.length).toBe(3);
    await phone.unlink(id);
    await expect.poll(() => laptop.state.status).toBe('signed-out');
  },
);

test.each([
  [502, 'a proxy cannot reach the gateway', 'SERVER'],
  [403, 'a proxy or firewall refuses', 'UNKNOWN'],
  [200, 'check the URL', 'UNKNOWN'],
])("a proxy's HTTP %i is named, and the user's network is not blamed", async (status, advice, cause) => {
  const url = await listen(createServer((_, to) => to.writeHead(status, { 'content-type': 'text/html' }).end('<p>')));
  const error = await refusal((await open('laptop', { url })).link({ timeoutMs: 1_500 }));
  const diagnosis = await error.diagnosis;
  expect(diagnosis).toMatchObject({ cause, advice: ['KEEP_SESSION', 'WAIT'] });
  const registration = await refusal((await open('phone', { url })).register({ account: 'ann', timeoutMs: 1_500 }));
  expect(registration.advice).toMatch(new RegExp(`HTTP ${status} \\(text/html\\).*${advice}`));
});

test.each([400, 413, 431])('a request that is too large for a proxy (%i) is sent once', async (status) => {
  let registrations = 0;
  const limited: typeof fetch = async (url, init) => {
    if (!String(url).endsWith('/Register')) return fetch(url, init);
    registrations++;
    return new Response('', { status });
  };
  const phone = await open('phone', { fetch: limited });
  const error = await refusal(phone.register({ account: 'ann', ownerToken: 'a'.repeat(9_000) }));
  expect(error).toMatchObject({ retryable: false, advice: expect.stringMatching(/\d{3} bytes, is too large/) });
  expect(registrations).toBe(1);
});

test('a refused DPoP proof does not renew the token', async () => {
  const damaging: typeof fetch = (url, init) => {
    const headers = new Headers(init?.headers);
    if (headers.has('dpop')) headers.set('dpop', 'damaged');
    return fetch(url, { ...init, headers });
  };
  const phone = await newPhone({ fetch: damaging });
  const token = await phone.token();
  expect(await refusal(phone.listDevices())).toMatchObject({ metadata: { credential: 'dpop' } });
  expect(await phone.token()).toBe(token);
});

test.each([
  [303, 'GET /done '],
  [307, 'POST /done order'],
])('after a %i, fetch signs the next request and never repeats the first', async (status, next) => {
  const [phone, seen] = [await newPhone(), [] as string[]];
  const elsewhere = await listen(
    createServer((from, to) => to.end(String(from.headers.authorization ?? from.headers.dpop))),
  );
  const backend = createServer(async (from, to) => {
    seen.push(`${from.method} ${from.url} ${await text(from)}`);
    const proof = JSON.parse(Buffer.from(String(from.headers.dpop).split('.')[1], 'base64url').toString());
    if (proof.htm !== from.method || proof.htu !== url + from.url) to.writeHead(401).end();
    else if (from.url === '/done') to.end('done');
    else to.writeHead(status, { location: from.url === '/away' ? elsewhere : '/done' }).end();
  });
  const url = await listen(backend);
  const response = await phone.fetch(`${url}/orders`, { method: 'POST', body: 'order' });
  expect([await response.text(), response.redirected, seen]).toEqual(['done', true, ['POST /orders order', next]]);
  expect(await (await phone.fetch(`${url}/away`)).text()).toBe('undefined');
});

test('a missing platform feature is named', async () => {
  vi.stubGlobal('BroadcastChannel', undefined);
  onTestFinished(() => void vi.unstubAllGlobals());
  expect(await refusal(open('laptop'))).toMatchObject({
    reason: 'UNSUPPORTED',
    advice: expect.stringContaining('Broadcast'),
  });
});

test("an app's own AbortError ends a handoff's call, and a deadline names the failure behind it", async () => {
  const [proxy, laptop] = [await Proxy.start(), await open('laptop')];
  const phone = await newPhone({ url: proxy.url });
  const { id } = await link(phone, laptop);
  const [aborted, manifest] = [new DOMException('cancelled', 'AbortError'), { chunks: 1, totalBytes: 1 }];
  await expect(phone.handoff.send(id, { manifest, sendChunk: () => Promise.reject(aborted) })).rejects.toBe(aborted);
  proxy.goDown();
  const sent = phone.handoff.send(id, { manifest, sendChunk: () => {}, timeoutMs: 1_000 });
  expect((await refusal(sent)).reason).toBe('UNREACHABLE');
});
