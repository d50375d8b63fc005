// What anonymous requests can cost, learn and write.
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { Agent, type IncomingMessage, request } from 'node:http';
import { connect, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import fc from 'fast-check';
import * as oidc from 'openid-client';
import proxyAddress from 'proxy-addr';
import { expect, onTestFinished, test } from 'vitest';
import { clientNetwork } from '../src/http/address.js';
import { Budget } from '../src/http/budget.js';
import { Turns } from '../src/http/turns.js';
import { CONNECTION_BYTES, FORM_BYTES_MAX, GUESSES_MAX, LISTENER_BYTES_MAX } from '../src/limits.js';
import { printable } from '../src/log.js';
import {
  accountOf,
  CALLBACK,
  cli,
  companions,
  discover,
  logIn,
  newPhone,
  startProvider,
  TV,
  Visitor,
  WIKI,
} from './support/index.js';

const PROPERTY = { seed: 86, numRuns: 100 };
const ADDRESSES = Array.from({ length: 100 }, (_, index) => `127.0.1.${index + 1}`);
const FORM = 'content-type: application/x-www-form-urlencoded';
const PADDING = `padding: ${'x'.repeat(15_000)}\r\n`;
const POST = `POST /token HTTP/1.1\r\nhost: provider\r\n${FORM}\r\n${PADDING}`;
const UNFINISHED = [
  '',
  POST,
  `${POST}content-length: ${FORM_BYTES_MAX}\r\n\r\n${'x'.repeat(FORM_BYTES_MAX - 1)}`,
  `${POST}transfer-encoding: chunked\r\n\r\n${'1\r\nx\r\n'.repeat(1_000)}`,
  'GET /assets/login.js HTTP/1.1\r\nhost: provider\r\n\r\n'.repeat(20),
];

/** Sends the text and leaves the connection open. */
async function hold(port: number, localAddress: string, sent: string): Promise<Socket> {
  const socket = connect({ port, host: '127.0.0.1', localAddress }).on('error', () => {});
  onTestFinished(() => void socket.destroy());
  await new Promise((resolve) => socket.resume().write(sent, resolve));
  return socket;
}

/** Starts logins with large parameters until the address is refused. */
async function fillRoom(port: number, localAddress: string): Promise<void> {
  const agent = new Agent({ keepAlive: true, localAddress });
  const path = `/authorize?client_id=wiki&response_type=code&scope=openid&redirect_uri=${CALLBACK}&nonce=${'x'.repeat(15_000)}`;
  for (let count = 0; count < 500; count++) {
    const [response] = await once(request({ port, host: '127.0.0.1', path, agent }).end(), 'response');
    await text(response);
    if (response.headers.location.includes('temporarily_unavailable')) break;
  }
  agent.destroy();
}

test.runIf(process.platform === 'linux')(
  '100 addresses that use every limit cost bounded memory, and keep nobody out',
  async () => {
    const provider = await startProvider({ clients: [WIKI] });
    const [wiki, phone] = await Promise.all([discover(provider.issuer), newPhone()]);
    const earlier = await logIn(wiki, phone);
    await Promise.all(ADDRESSES.map((address) => fillRoom(provider.port, address)));
    const sockets: Socket[] = [];
    async function flood(): Promise<void> {
      for (const sent of Array(4).fill(UNFINISHED).flat()) {
        sockets.push(...(await Promise.all(ADDRESSES.map((address) => hold(provider.port, address, sent)))));
      }
    }
    async function useProvider(): Promise<void> {
      const login = await logIn(wiki, phone);
      const answers = await Promise.all(Array.from({ length: 50 }, () => earlier.introspect()));
      expect(answers.filter(({ active }) => active)).toHaveLength(50);
      expect((await fetch(login.logoutUrl)).status).toBe(200);
    }
    await flood();
    await Promise.all([flood(), useProvider()]);
    await expect.poll(() => companions(phone)).toHaveLength(1);
    const open = () => sockets.filter((socket) => !socket.destroyed).length;
    await expect.poll(open).toBeLessThan(LISTENER_BYTES_MAX / CONNECTION_BYTES);
    const [, peakKib] = /VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${provider.pid()}/status`, 'utf8'))!;
    expect(Number(peakKib) / 1024).toBeLessThan(200);
  },
);

test('behind a trusted proxy, the heaviest client loses its requests, and is told so', async () => {
  const { port } = await startProvider({ clients: [WIKI], trusted_proxies: ['127.0.0.1'] });
  const post = (address: string) => `${POST}x-forwarded-for: ${address}\r\ncontent-length: 2\r\n\r\na`;
  const patient = await hold(port, '127.0.0.1', post('192.0.2.1'));
  const refusal = once(await hold(port, '127.0.0.1', post('192.0.2.2')), 'data');
  for (let bytes = 0; bytes < LISTENER_BYTES_MAX; bytes += CONNECTION_BYTES)
    await hold(port, '127.0.0.1', post('192.0.2.2'));
  expect(String(await refusal)).toMatch(/^HTTP\/1.1 503 .*retry-after: 1/s);
  patient.write('=');
  expect(String(await once(patient, 'data'))).toContain('invalid_request');
});

test('a budget is never exceeded, and takes nothing from a network within its share', () => {
  const step = fc.record({ holder: fc.nat(30), network: fc.constantFrom('a', 'b', 'c'), bytes: fc.nat(40) });
  fc.assert(
    fc.property(fc.array(step, { size: 'medium' }), (steps) => {
      const held = new Map<number, { network: string; bytes: number }>();
      const sum = (network?: string) =>
        [...held.values()].reduce((sum, it) => sum + (it.network === (network ?? it.network) ? it.bytes : 0), 0);
      const weightOf = (network: string) => (network === 'a' ? 2 : 1);
      const holders = Array.from({ length: 31 }, (_, index) => ({
        evict() {
          const { network } = held.get(index)!;
          expect(sum(network)).toBeGreaterThan(25 * weightOf(network));
          held.delete(index);
        },
      }));
      const budget = new Budget(100, weightOf);
      for (const { holder, network, bytes } of steps) {
        held.set(holder, { network, bytes });
        if (bytes === 0) budget.release(holders[holder]!);
        else budget.charge(holders[holder]!, network, bytes);
        expect(sum()).toBeLessThanOrEqual(100);
      }
    }),
    PROPERTY,
  );
});

test('networks take turns by their weight', async () => {
  const turns = new Turns(1, (network) => (network === 'p' ? 2 : 1));
  let order = '';
  for (const network of 'aaaappppb') turns.add(network, async () => void (order += network));
  await expect.poll(() => order).toBe('appbappaa');
});

test('an address may start fewer logins the fuller the room is, and guess few codes', async () => {
  const limits = { pending: GUESSES_MAX + 2, pending_per_address: 2 };
  const { issuer } = await startProvider({ clients: [WIKI, TV], limits, trusted_proxies: ['127.0.0.1'] });
  const wiki = await discover(issuer);
  const refusal = async (address: string) =>
    (await new Visitor(address).authorize(wiki)).searchParams.get('error_description');
  for (const address of ['2001:db8::1', '2001:db8::2']) expect(await refusal(address)).toBeNull();
  expect(await refusal('192.0.2.200, 2001:db8::3')).toContain('from your network');
  for (let host = 2; host < limits.pending - 1; host++) expect(await refusal(`192.0.2.${host}`)).toBeNull();
  expect(await refusal('192.0.2.2')).toContain('from your network');
  expect(await refusal('192.0.2.99')).toBeNull();
  expect(await refusal('192.0.2.100')).toContain('too many logins are in progress');

  const tv = await discover(issuer, TV);
  const large = oidc.initiateDeviceAuthorization(tv, { login_hint: 'x'.repeat(20_000) });
  await expect(large).rejects.toMatchObject({ error: 'invalid_request' });
  const { user_code: code } = await oidc.initiateDeviceAuthorization(tv, {});
  const visitor = new Visitor('192.0.2.1');
  for (let guess = 0; guess < GUESSES_MAX; guess++)
    expect(await visitor.enterCode(issuer, 'AAAA')).toContain('code is wrong');
  expect(await visitor.enterCode(issuer, code)).toContain('Too many wrong codes');
  expect(await new Visitor('192.0.2.2').enterCode(issuer, code)).toContain('My device shows this code');
});

test('the device grant compares networks only if it knows both', async () => {
  const provider = await startProvider({ clients: [TV], trusted_proxies: ['127.0.0.1'] });
  async function confirmation(device: string, browser: string): Promise<string> {
    const init = { method: 'POST', body: new URLSearchParams({ client_id: TV.client_id }) };
    const started = await new Visitor(device).fetch(`${provider.issuer}/device/authorize`, init);
    return new Visitor(browser).enterCode(provider.issuer, (await started.json()).user_code);
  }
  expect(await confirmation('192.0.2.1', '192.0.2.1')).not.toContain('network');
  expect(await confirmation('192.0.2.1', '192.0.2.2')).toContain('a different network');
  await provider.stop();
  await provider.start({ trusted_proxies: [] });
  expect(await confirmation('192.0.2.1', '192.0.2.2')).toContain('It is unknown');
});

test.each([
  ['http', '192.0.2.1', {}, '192.0.2.1'],
  ['https', '10.0.0.1', { 'x-forwarded-for': '192.0.2.1:443, 10.0.0.2' }, '192.0.2.1'],
  ['https', '192.0.2.1', {}, undefined],
  ['https', '10.0.0.1', {}, undefined],
  ['https', '10.0.0.1', { 'x-forwarded-for': '192.0.2.1, 198.51.100.1' }, undefined],
  ['https', '10.0.0.1', { 'x-forwarded-for': 'hidden' }, undefined],
  ['http', '192.0.2.1', { forwarded: 'for=198.51.100.1' }, undefined],
])('with %s from %s and %j, the client is at %s', (scheme, remoteAddress, headers, expected) => {
  const settings = { issuer: `${scheme}://localhost`, trusted_proxies: proxyAddress.compile(['10.0.0.0/8']) };
  expect(clientNetwork({ socket: { remoteAddress }, headers } as IncomingMessage, settings)).toBe(expected);
});

test('a login page is the same for an account that exists and for one that does not', async () => {
  const [wiki, phone] = await Promise.all([
    startProvider({ clients: [WIKI] }).then(({ issuer }) => discover(issuer)),
    newPhone(),
  ]);
  async function pageFor(account: string): Promise<string> {
    const visitor = new Visitor();
    const url = await visitor.authorize(wiki, { login_hint: account });
    const page = await visitor.read(url);
    // The last settings depend only on the time.
    return page.replaceAll(url.pathname.split('/').at(-1)!, '').replace(/remainingMs[^}]+/, '');
  }
  expect(await pageFor(accountOf(phone))).toBe(await pageFor('nobody@example.com'));
});

test("a stranger's text stays text in the log and on the terminal", async () => {
  const hostile = 'a\u202e\u2066\u009b2J\u001b\u2028\u{e0041}z';
  const provider = await startProvider({ clients: [WIKI] });
  const query = new URLSearchParams({ client_id: 'wiki', response_type: 'code', redirect_uri: hostile });
  await fetch(`${provider.issuer}/authorize?${query}`);
  await expect.poll(provider.log).toMatch(/request refused.*\n/);
  const line = /^.*request refused[^\n]*/m.exec(provider.log())![0];
  expect(line).toMatch(/^[ -~]+$/);
  expect(JSON.parse(line).redirect_uri).toBe(hostile);
  expect(await cli(hostile).catch(({ stderr }) => stderr)).toMatch(/^[ -~]+\n$/);
  fc.assert(
    fc.property(fc.string({ unit: 'binary' }), (value) => {
      expect(JSON.parse(printable(JSON.stringify(value)))).toBe(value);
    }),
    PROPERTY,
  );
});
