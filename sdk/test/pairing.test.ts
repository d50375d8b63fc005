import { describe, expect, test } from 'vitest';
import { Pairing } from '../src/gen/kindred/pairing/v1/pairing_pb.js';
import { KindredError, memoryStorage, parseQr, verify } from '../src/index.js';
import { ALGORITHMS, bytes, link, names, newAccount, newPhone, offer, open, pair } from './support/devices.js';
import { Proxy, startServer } from './support/servers.js';

describe.each(ALGORITHMS)('with %s keys', (algorithm) => {
  test('a QR code links a companion, which can prove its key before the approval', async () => {
    const [phone, laptop] = [await newPhone({ algorithm }), await open('<img src=x> ☃', { algorithm })];
    const { qr, outcome } = await offer(laptop);
    const request = await phone.scan(`"${encodeURIComponent(qr)}"`);
    expect(request).toMatchObject({ device: { name: '<img src=x> ☃', platform: 'node' }, companions: 0 });
    expect(request.deviceKey).toHaveLength(algorithm === 'P-256' ? 33 : 32);
    await expect.poll(() => laptop.state.pairing).toMatchObject({ step: 'scanned', ticket: request.ticket });

    const signature = await laptop.sign('test/v1', bytes('key'));
    expect(await verify(request.deviceKey, 'test/v1', bytes('key'), signature)).toBe(true);
    expect(await verify(request.deviceKey, 'test/v', bytes('1key'), signature)).toBe(false);
    expect(await verify(phone.deviceKey!, 'test/v1', bytes('key'), signature)).toBe(false);
    expect(await verify(request.deviceKey.subarray(2), 'test/v1', bytes('key'), signature)).toBe(false);

    const envelope = new Uint8Array(64 * 1024).fill(7);
    await expect(request.approve({ envelope: new Uint8Array(64 * 1024 + 1) })).rejects.toThrow('invalid envelope');
    const { id } = await request.approve({ envelope });
    const { account } = phone.state.session!;
    expect(await outcome).toEqual({ account, id, role: 'companion', ticket: request.ticket, envelope });
    expect(await request.approve({ envelope })).toEqual({ id });
    expect(await laptop.link()).toMatchObject({ id });
    await laptop.forgetEnvelope();
    expect(laptop.state.session!.envelope).toBeUndefined();
    expect(await laptop.listDevices()).toMatchObject([
      { name: 'phone', role: 'primary', current: false },
      { id, role: 'companion', current: true, deviceKey: request.deviceKey },
    ]);
  });

  test('a typed code links a companion, and both screens show the same number', async () => {
    const [phone, laptop] = [await newPhone({ algorithm }), await open('laptop', { algorithm })];
    const shown: string[] = [];
    const show = (text: string) => shown.push(text);
    const outcome = laptop.link({ account: phone.state.session!.account, onCode: show, onNumber: show });
    await expect.poll(() => phone.state.linkRequest?.device.name).toBe('laptop');
    await expect.poll(() => shown).toHaveLength(1);
    await expect(phone.scan('BBBB-BBBB')).rejects.toMatchObject({ reason: 'CODE_MISMATCH', metadata: { left: '4' } });
    const request = await phone.scan(shown[0].toLowerCase());
    await expect.poll(() => shown[1]).toMatch(/^\d{4}$/);
    expect(request.number).toBe(shown[1]);
    expect(await request.approve()).toEqual({ id: (await outcome).id });
    await expect.poll(() => phone.state.linkRequest).toBeUndefined();
  });
});

test('a denial is a typed error, and the next ticket links', async () => {
  const [phone, laptop] = [await newPhone(), await open('laptop')];
  const { qr, outcome } = await offer(laptop);
  await (await phone.scan(qr)).deny();
  await expect(outcome).rejects.toBeInstanceOf(KindredError);
  await expect(outcome).rejects.toMatchObject({ reason: 'TICKET_DENIED', advice: expect.stringMatching(/\w/) });
  expect(laptop.state).toMatchObject({ status: 'unlinked', failure: { reason: 'TICKET_DENIED' } });
  await link(phone, laptop);
  expect(laptop.state).toMatchObject({ status: 'linked', failure: undefined });
});

test('a second companion joins without disturbing the first, and a third replaces it', async () => {
  const { phone, laptop, id } = await pair();
  await link(phone, await open('tablet', { algorithm: 'Ed25519' }));
  await expect.poll(() => names(laptop)).toEqual(['phone', 'laptop', 'tablet']);
  await link(phone, await open('desktop'), { replaces: id });
  await expect.poll(() => laptop.state.signedOut?.reason).toBe('REPLACED_BY_LINK');
  await expect.poll(() => names(phone)).toEqual(['phone', 'tablet', 'desktop']);
});

test("a later code for the account does not void the owner's", async () => {
  const [phone, laptop, other] = [await newPhone(), await open('laptop'), await open('other')];
  const { account } = phone.state.session!;
  const outcome = laptop.link({ account });
  await expect.poll(() => phone.state.linkRequest?.device.name).toBe('laptop');
  other.link({ account }).catch(() => {});
  await expect.poll(() => phone.state.linkRequest?.device.name).toBe('other');
  await expect.poll(() => laptop.state.pairing?.code).toBeDefined();
  const request = await phone.scan(laptop.state.pairing!.code!);
  expect(request.device.name).toBe('laptop');
  expect(await request.approve()).toEqual({ id: (await outcome).id });
});

test('a link beyond the limit is refused on both sides', async () => {
  const { phone } = await pair();
  await phone.setLimit(1);
  const { qr, outcome } = await offer(await open('tablet'));
  const refusal = { reason: 'COMPANION_LIMIT_REACHED', metadata: { max: '1' }, retryable: false };
  await expect((await phone.scan(qr)).approve()).rejects.toMatchObject(refusal);
  await expect(outcome).rejects.toMatchObject(refusal);
});

test('cancelling, or asking for another method, ends the ticket', async () => {
  const [phone, laptop] = [await newPhone(), await open('laptop')];
  const first = await offer(laptop);
  const byCode = laptop.link({ account: newAccount() }).catch((error) => error.reason);
  await expect(first.outcome).rejects.toMatchObject({ reason: 'TICKET_CANCELLED' });
  await expect(phone.scan(first.qr)).rejects.toMatchObject({ reason: 'TICKET_CANCELLED' });
  await expect.poll(() => laptop.state.pairing).toMatchObject({ method: 'code', step: 'offered' });
  expect(await laptop.cancelLink()).toBeUndefined();
  expect(await byCode).toBe('TICKET_CANCELLED');
});

test('a cancellation that comes after the approval returns the session', async () => {
  const proxy = await Proxy.start();
  const [phone, laptop] = [await newPhone(), await open('laptop', { url: proxy.url })];
  const { qr } = await offer(laptop);
  proxy.goDown();
  const { id } = await (await phone.scan(qr)).approve({ envelope: bytes('hello') });
  proxy.blocks = (method) => method === 'WatchTicket' && proxy.requests(Pairing.method.cancelTicket).length === 0;
  expect(await laptop.cancelLink()).toMatchObject({ id, envelope: bytes('hello') });
});

test('a pairing survives restarts before the scan and after the approval', async () => {
  const [phone, storage] = [await newPhone(), memoryStorage()];
  const first = await open('laptop', { storage });
  const { qr, outcome } = await offer(first);
  await first.close();
  await expect(outcome).rejects.toMatchObject({ reason: 'CLOSED' });

  const second = await open('laptop', { storage });
  expect(parseQr((await offer(second)).qr).ticket).toBe(parseQr(qr).ticket);
  await second.close();
  const { id } = await (await phone.scan(qr)).approve({ envelope: bytes('hello') });

  const third = await open('laptop', { storage });
  await expect.poll(() => third.state.session).toMatchObject({ id, envelope: bytes('hello') });
  expect(await phone.listDevices()).toHaveLength(2);
});

test('a device that missed its link finds that session through its next ticket', async () => {
  const [phone, storage] = [await newPhone(), memoryStorage()];
  const first = await open('laptop', { storage });
  const { id } = await link(phone, first);
  await first.close();
  await storage.set('device', { ...((await storage.get('device')) as object), phase: { kind: 'unlinked' } });

  const { qr, outcome } = await offer(await open('laptop', { storage }));
  await expect((await phone.scan(qr)).approve()).rejects.toMatchObject({ reason: 'DEVICE_KEY_ALREADY_LINKED' });
  expect(await outcome).toMatchObject({ id, account: phone.state.session!.account });
  expect(await phone.listDevices()).toHaveLength(2);
});

test('tabs that start at once share a key, a ticket and a stream, and one takes over from another', async () => {
  const [phone, proxy] = [await newPhone(), await Proxy.start()];
  const options = { storage: memoryStorage(), url: proxy.url };
  const tabs = await Promise.all([1, 2, 3].map(() => open('laptop', options)));
  const offers = await Promise.all(tabs.map(offer));
  expect(new Set(offers.map(({ qr }) => qr)).size).toBe(1);
  expect(new Set(proxy.requests(Pairing.method.openTicket).map(({ proof }) => String(proof!.requestId))).size).toBe(1);
  await expect.poll(() => proxy.streams('WatchTicket')).toBe(1);

  await tabs[0].close();
  const { id } = await (await phone.scan(offers[0].qr)).approve();
  expect(await Promise.all(offers.slice(1).map(({ outcome }) => outcome))).toMatchObject([{ id }, { id }]);
  await tabs[1].close();
  const late = await open('laptop', options);
  await link(phone, await open('tablet'));
  await expect.poll(() => [names(tabs[2]).length, names(late).length]).toEqual([3, 3]);
  await expect.poll(() => proxy.streams('WatchAccount')).toBe(1);
  await late.signOut();
  await expect.poll(() => tabs[2].state.signedOut?.reason).toBe('SELF_LOGOUT');
});

test.each([
  ['as it is', (payload: string) => payload],
  ['percent-encoded', encodeURIComponent],
])('an HTTPS link is scanned with its fragment %s', async (_, encode) => {
  const [phone, laptop] = [await newPhone(), await open('laptop')];
  const { qr, outcome } = await offer(laptop);
  const text = `https://link.example.com/link?g=other&r=1#${encode(qr)}`;
  expect(parseQr(text)).toEqual(parseQr(qr));
  expect((await (await phone.scan(text)).approve()).id).toBe((await outcome).id);
});

test("a request's context has the page's origin, and says whether the networks are the same", async () => {
  const origin = 'https://chat.example';
  const flags = ['--open-registration', '--trusted-proxy', '127.0.0.1', '--allow-origin', origin];
  const gateway = await startServer('gateway', ...flags);
  const [phoneNetwork, laptopNetwork] = [await Proxy.start(gateway), await Proxy.start(gateway)];
  const storage = memoryStorage();
  await (await newPhone({ storage })).close();
  phoneNetwork.address = '203.0.113.7';
  const phone = await open('phone', { storage, url: phoneNetwork.url });
  const contextFrom = async (address: string, options = {}) => {
    laptopNetwork.address = address;
    const { qr } = await offer(await open('laptop', { url: laptopNetwork.url, ...options }));
    return (await phone.scan(qr)).context;
  };
  const fromPage = (url: string, init: RequestInit) =>
    fetch(url, { ...init, headers: [...new Headers(init.headers), ['origin', origin]] });
  expect(await contextFrom('203.0.113.200', { fetch: fromPage })).toEqual({ sameNetwork: true, origin });
  expect(await contextFrom('198.51.100.7')).toEqual({ sameNetwork: false });
  expect(await contextFrom('2001:db8::1')).toEqual({});
});
