// The calls of one link. Each is a round trip for the user, so the lists are exact.
import { fromBinary, toBinary } from '@bufbuild/protobuf';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { WatchTicketReplySchema } from '../src/gen/kindred/pairing/v1/pairing_pb.js';
import { WatchAccountReplySchema } from '../src/gen/kindred/session/v1/session_pb.js';
import { type Kindred, type KindredOptions, memoryStorage } from '../src/index.js';
import { LinkClient } from '../src/link.js';
import { frameReader, toFrame } from '../src/rpc/frames.js';
import type { DeviceRecord } from '../src/storage/record.js';
import { link, names, newPhone, offer, open } from './support/devices.js';
import { Proxy, startServer } from './support/servers.js';

// On a busy machine, a slow reply would pass for a wrong clock or a failed GetNonce.
vi.mock('../src/limits.js', async (original) => ({
  ...(await original<object>()),
  CLOCK_TOLERANCE_MS: 30_000,
  NONCE_TIMEOUT_MS: 9_000,
}));

const HOUR_MS = 3_600_000;
const TICKET = ['GetNonce', 'OpenTicket', 'WatchTicket'];
const RENEWAL = ['GetNonce', 'RenewToken'];

/** Returns a device's calls up to the watch of its account, after checking that the watch works. */
async function callsUntilWatching(proxy: Proxy, phone: Kindred, laptop: Kindred): Promise<string[]> {
  await phone.pin(laptop.state.session!.id);
  await expect.poll(() => [laptop.state.devices.at(-1)?.pinned, proxy.streams('WatchAccount')]).toEqual([true, 1]);
  await phone.pin(laptop.state.session!.id, false);
  await expect.poll(() => laptop.state.devices.at(-1)?.pinned).toBe(false);
  expect(names(laptop)).toEqual(['phone', 'laptop']);
  return proxy.calls;
}

async function callsOfLink(proxy: Proxy, options: Partial<KindredOptions> = {}): Promise<string[]> {
  const [phone, laptop] = [await newPhone(), await open('laptop', { url: proxy.url, ...options })];
  await link(phone, laptop);
  return callsUntilWatching(proxy, phone, laptop);
}

function withoutToken(frame: Uint8Array): Uint8Array {
  const reply = fromBinary(WatchTicketReplySchema, frame);
  if (reply.event.case !== 'linked') return frame;
  reply.event.value.listing = new Uint8Array();
  reply.event.value.token = undefined;
  return toBinary(WatchTicketReplySchema, reply);
}

function editReplies(edits: Record<string, (frame: Uint8Array) => Uint8Array>): typeof fetch {
  return async (input, init) => {
    const [response, edit] = [await fetch(input, init), edits[String(input).split('/').at(-1)!]];
    if (!edit || response.headers.has('grpc-status')) return response;
    const reader = response.body!.getReader();
    const nextFrame = frameReader(async () => (await reader.read()).value);
    const body = new ReadableStream({
      async pull(controller) {
        const frame = await nextFrame();
        if (!(frame instanceof Map)) return controller.enqueue(toFrame(edit(frame)));
        const trailers = Buffer.from([...frame].map((field) => `${field.join(':')}\r\n`).join(''));
        controller.enqueue(toFrame(trailers).fill(0x80, 0, 1));
        controller.close();
      },
      cancel: () => reader.cancel(),
    });
    return new Response(body, response);
  };
}

// A node sends LINKED without a token if signing takes it more than a second.
describe('a link', { retry: 2 }, () => {
  test('takes four calls of the companion, and two of the phone', async () => {
    const [proxy, phoneProxy] = [await Proxy.start(), await Proxy.start()];
    const [phone, laptop] = [await newPhone({ url: phoneProxy.url }), await open('laptop', { url: proxy.url })];
    await expect.poll(() => phoneProxy.streams('WatchAccount')).toBe(1);
    expect(phoneProxy.calls).toEqual(['GetNonce', 'Register', 'RenewToken', 'ListSessions', 'WatchAccount']);
    await link(phone, laptop);
    expect(phoneProxy.calls.slice(5)).toEqual(['ScanTicket', 'ApproveTicket']);
    await laptop.authorize('GET', 'https://api.example');
    expect(await callsUntilWatching(proxy, phone, laptop)).toEqual([...TICKET, 'WatchAccount']);
  });

  test("leaves the gateway's nonce to the app's own calls of the gateway", async () => {
    const [proxy, phone] = [await Proxy.start(), await newPhone()];
    const laptop = await open('laptop', { url: proxy.url });
    await link(phone, laptop);
    const nonceFor = async (path: string) => {
      const [, claims] = (await laptop.authorize('POST', proxy.url + path)).DPoP.split('.');
      return JSON.parse(Buffer.from(claims!, 'base64url').toString()).nonce;
    };
    expect(await nonceFor('/kindred.session.v1.Session/WhySignedOut')).toBeTypeOf('string');
    expect(await nonceFor('/api')).toBeUndefined();
  });

  test('leaves its token to the page that follows a login page', async () => {
    const [login, next, phone, storage] = [await Proxy.start(), await Proxy.start(), await newPhone(), memoryStorage()];
    const small = await LinkClient.open({ url: login.url, storage, device: { name: 'laptop' } });
    onTestFinished(() => small.close());
    await link(phone, small);
    const calls = await callsUntilWatching(next, phone, await open('laptop', { url: next.url, storage }));
    // A new page has no DPoP nonce yet.
    expect([login.calls, calls]).toEqual([TICKET, ['ListSessions', 'ListSessions', 'WatchAccount']]);
  });

  test('takes no more calls with a second tab', async () => {
    const [proxy, phone, storage] = [await Proxy.start(), await newPhone(), memoryStorage()];
    const leader = await open('laptop', { url: proxy.url, storage });
    const { qr, outcome } = await offer(leader);
    const follower = await open('laptop', { url: proxy.url, storage });
    const token = follower.link().then(() => follower.token());
    await (await phone.scan(qr)).approve();
    await outcome;
    expect(await token).toBe(await leader.token());
    expect(await callsUntilWatching(proxy, phone, leader)).toEqual([...TICKET, 'WatchAccount']);
  });

  test.each([
    ['is ahead', HOUR_MS, 0],
    ['is behind', -HOUR_MS, 0],
    ['was corrected after its last measurement', 0, HOUR_MS],
  ])('renews its token if the clock %s', async (_, aheadMs, clockAheadMs) => {
    const [proxy, storage, now] = [await Proxy.start(), memoryStorage(), Date.now];
    await storage.set('device', { format: 1, clockAheadMs, phase: { kind: 'unlinked' } } satisfies DeviceRecord);
    const spy = vi.spyOn(Date, 'now').mockImplementation(() => now() + aheadMs);
    onTestFinished(() => spy.mockRestore());
    expect(await callsOfLink(proxy, { storage })).toEqual([...TICKET, ...RENEWAL, 'WatchAccount']);
    const measured = (await storage.get('device')) as DeviceRecord;
    expect(Math.abs(measured.clockAheadMs - aheadMs)).toBeLessThan(HOUR_MS / 10);
  });

  test('renews its token if that cannot be stored', async () => {
    const memory = memoryStorage();
    const set: typeof memory.set = (key, value) =>
      key === 'token' ? Promise.reject(new Error('disk full')) : memory.set(key, value);
    const calls = await callsOfLink(await Proxy.start(), { storage: { ...memory, set } });
    expect(calls).toEqual([...TICKET, ...RENEWAL, 'WatchAccount']);
  });

  test('asks for the token and the listing if LINKED has neither', async () => {
    const calls = await callsOfLink(await Proxy.start(), { fetch: editReplies({ WatchTicket: withoutToken }) });
    expect(calls).toEqual([...TICKET, ...RENEWAL, 'ListSessions', 'WatchAccount']);
  });

  test('takes the DPoP nonce from a refusal if the header is hidden', async () => {
    const proxy = await Proxy.start();
    proxy.hiddenHeaders = ['dpop-nonce'];
    expect(await callsOfLink(proxy)).toEqual([...TICKET, 'WatchAccount', 'WatchAccount']);
  });

  test('gets no listing through a gateway that does not allow ListSessions', async () => {
    const allowed = 'Nonces,Pairing,Session/RenewToken,Session/WatchAccount';
    const laptop = await open('laptop', {
      url: await startServer('gateway', '--open-registration', '--allow-method', allowed),
    });
    await link(await newPhone(), laptop);
    await expect.poll(() => laptop.state.failure).toBeDefined();
    expect(laptop.state).toMatchObject({ status: 'linked', devices: [] });
  });
});

test('a device signs with the nonce from its latest heartbeat', { timeout: 120_000 }, async () => {
  const [proxy, events] = [await Proxy.start(), new Set()];
  const fetch = editReplies({
    WatchAccount(frame) {
      events.add(fromBinary(WatchAccountReplySchema, frame).event.case);
      return frame;
    },
  });
  const [phone, laptop] = [await newPhone(), await open('laptop', { url: proxy.url, fetch })];
  await link(phone, laptop);
  await expect.poll(() => events, { timeout: 90_000 }).toContain('heartbeat');
  // Events apply in order, so the device has seen the heartbeat when it sees this change.
  const before = (await callsUntilWatching(proxy, phone, laptop)).length;
  await laptop.signOut();
  expect(proxy.calls.slice(before)).toEqual(['Unlink']);
});

test("the gateway's DPoP nonce does not replace that of an app on the same origin", async () => {
  const proxy = await Proxy.start();
  const phone = await newPhone({ url: proxy.url });
  await phone.authorize('GET', `${proxy.url}/api`, { nonce: 'app' });
  await phone.listDevices();
  const { DPoP } = await phone.authorize('GET', `${proxy.url}/api`);
  expect(JSON.parse(Buffer.from(DPoP.split('.')[1], 'base64url').toString()).nonce).toBe('app');
});

test("a tab's next page has the API's nonce, until that may be stale", async () => {
  const items = new Map<string, string>();
  const [first, next] = [await newPhone(), await newPhone()];
  vi.stubGlobal('document', {});
  vi.stubGlobal('sessionStorage', { getItem: items.get.bind(items), setItem: items.set.bind(items) });
  onTestFinished(() => void vi.unstubAllGlobals());
  const nonce = async () => {
    const { DPoP } = await next.authorize('GET', 'https://api.example/me');
    return JSON.parse(Buffer.from(DPoP.split('.')[1], 'base64url').toString()).nonce;
  };
  await first.authorize('GET', 'https://api.example/me', { nonce: 'kept' });
  expect(await nonce()).toBe('kept');
  for (const key of items.keys()) items.set(key, `${Date.now() - 300_000} kept`);
  expect(await nonce()).toBeUndefined();
});

test('a page on another origin shows its code after two calls without a preflight, and before any watch', async () => {
  vi.stubGlobal('location', new URL('https://app.example.com'));
  onTestFinished(() => void vi.unstubAllGlobals());
  const sent: string[] = [];
  const send: typeof fetch = (input, init) => {
    const url = new URL(input as string);
    if (url.pathname.endsWith('WatchTicket')) return new Promise(() => {});
    sent.push(`${url.pathname.split('/').pop()} ${[...new Headers(init?.headers)].join()}`);
    return fetch(input, init);
  };
  const laptop = await open('laptop', { fetch: send });
  laptop.link().catch(() => {});
  await vi.waitFor(() => expect(laptop.state.pairing?.qr).toBeDefined(), 30_000);
  expect(sent).toEqual(['GetNonce content-type,text/plain', 'OpenTicket content-type,text/plain']);
});
