// What a device tells the cluster's health about itself.
import fc from 'fast-check';
import { expect, onTestFinished, test, vi } from 'vitest';
import { memoryStorage } from '../../src/index.js';
import { fromUserAgent } from '../../src/labels/detect.js';
import { encodeLabels, withLabels } from '../../src/labels/headers.js';
import { LinkClient } from '../../src/link.js';
import { cluster, ctl, link, newPhone, open } from '../support/devices.js';
import { Proxy } from '../support/servers.js';

const CHROME = 'Chrome/141.0.0.0 Safari/537.36';
const MAC = '(Macintosh; Intel Mac OS X 10_15_7) Version/26.1 Safari/605.1.15';
const AGENTS: [string, string, number?][] = [
  [`(Windows NT 10.0; Win64; x64) ${CHROME} Edg/140.0.0.0`, 'edge 140 windows'],
  [`(Linux; Android 10; K) ${CHROME}`, 'chrome 141 android'],
  [`(Linux; Android 14; SM-S918B) SamsungBrowser/25.0 ${CHROME}`, 'samsung 25 android 14'],
  [`(Linux; Android 15; Pixel 9; wv) Version/4.0 ${CHROME}`, 'webview 141 android 15'],
  [`(X11; CrOS x86_64 14541.0.0) ${CHROME}`, 'chrome 141 chromeos'],
  ['(X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0', 'firefox 140 linux'],
  ['(iPhone; CPU iPhone OS 18_6 like Mac OS X) Version/26.0 Mobile/15E148 Safari/604.1', 'safari 26 ios 26'],
  ['(iPhone; CPU iPhone OS 17_5_1 like Mac OS X) CriOS/126.0 Safari/604.1', 'chrome 126 ios 17'],
  ['(iPhone; CPU iPhone OS 18_7 like Mac OS X) FxiOS/144.0 Safari/604.1', 'firefox 144 ios'],
  [MAC, 'safari 26 macos'],
  [MAC, 'safari 26 ios 26', 5],
  ['Node.js/22', ''],
];

test.each(AGENTS)('%s is "%s"', (agent, expected, touchPoints) => {
  expect(Object.values(fromUserAgent(agent, touchPoints)).join(' ').trim()).toBe(expected);
});

test('any user agent gives short labels, and any value survives the header', () => {
  const piece = fc.oneof(fc.constantFrom(...AGENTS.flatMap(([agent]) => agent.split(/(?=\d)/))), fc.string());
  const property = fc.property(fc.array(piece), fc.string({ unit: 'binary', minLength: 1 }), (pieces, own) => {
    for (const value of Object.values(fromUserAgent(pieces.join('')))) expect(value ?? '').toMatch(/^\w{0,8}$/);
    expect(new URLSearchParams(encodeLabels({ own })).get('own')).toBe(own);
  });
  fc.assert(property, { seed: 1 });
  expect([encodeLabels(false), encodeLabels({ os: '', a: '\ud800' })]).toEqual(['', 'a=%EF%BF%BD']);
});

test.each([{ Plan: 'a' }, { plan: 7 }, { plan: 'é'.repeat(33) }, { ...[...'abcde'] }, 'a=b', new Map()])(
  'the labels %j are refused',
  async (labels) => {
    const options = { url: cluster.url, storage: memoryStorage(), labels: labels as never };
    await expect(open('laptop', options)).rejects.toThrow('invalid labels');
    await expect(LinkClient.open(options)).rejects.toThrow('invalid labels');
  },
);

test("both clients label their calls to the gateway, and none to the app's API", async () => {
  const proxy = await Proxy.start();
  const seen = new Set<string>();
  proxy.blocks = (method, headers) => {
    if (method !== 'GetNonce') seen.add(`${headers['kindred-app']} ${headers['kindred-labels']}`);
    return false;
  };
  const options = { url: proxy.url, device: { appVersion: '5.3' }, labels: { os: 'tizen', ring: 'a&b' } };
  const phone = await newPhone(options);
  const small = await LinkClient.open({ ...options, storage: memoryStorage() });
  onTestFinished(() => small.close());
  // A link waits only a second for the code that labels it. A diagnosis waits until it has loaded.
  await small.diagnose();
  await phone.unlink((await link(phone, small)).id);
  expect([...seen]).toEqual(['node/5.3 os=tizen&ring=a%26b']);
  await phone.fetch(`${proxy.url}/api`);
  expect(seen).toContain('undefined undefined');
  await expect.poll(async () => JSON.stringify(await ctl('health'))).toContain('tizen');
});

test('a page drops only the header that CORS refuses, and none because of an outage', async () => {
  vi.stubGlobal('location', new URL('https://app.example.com'));
  onTestFinished(() => void vi.unstubAllGlobals());
  const counts: number[] = [];
  let allowed = 0;
  const browser = async (_: unknown, init?: RequestInit) => {
    counts.push([...new Headers(init?.headers)].length);
    if (counts.at(-1)! > allowed) throw new TypeError('Failed to fetch');
    return new Response();
  };
  /** The number of headers in each request, given how many pass during each call. */
  const requests = async (...calls: number[]) => {
    const send = withLabels(new URL(cluster.url), browser, { url: '', device: { appVersion: '1' } });
    for (allowed of calls) await send('').catch(() => {});
    return counts.splice(0);
  };
  expect(await requests(1, 1, 1)).toEqual([2, 0, 1, 1]);
  expect(await requests(0, 0, 0)).toEqual([2, 0, 1, 0, 0]);
  expect(await requests(-1, -1, -1, 2, 2)).toEqual([2, 0, 0, 0, 0, 2]);
});
