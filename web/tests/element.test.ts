// <kindred-link> on pages of its own, with the SDK in Node as the phone. The other files test it within the demo.

import { Kindred, memoryStorage } from '@kindred/sdk';
import { spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { fileURLToPath } from 'node:url';
import type { Page } from 'playwright-core';
import { build, type InlineConfig, type Rolldown } from 'vite';
import { beforeAll, expect, onTestFinished } from 'vitest';
import { capture, changeWindows, IS_FIREFOX, MOBILE, type NewProfile, review, test } from './support/browser';
import { backend, cluster, startGateway } from './support/cluster';
import { eventually, WAIT_MS } from './support/eventually';
import * as ui from './support/pages';
import { database, loseSession } from './support/storage';

const POLICY = "default-src 'self'; img-src data:; require-trusted-types-for 'script'";
const LINK_URL = 'https://link.accounts.a-rather-long-company-name.example/devices/link';
/** axe-core takes a page without a background to be white. */
const STYLE = 'html { background: Canvas; font-family: sans-serif }';
const ENTRIES = { element: '../../sdk/src/element/index.ts', react: 'support/react-page.ts' };

const scripts = new Map<string, string>();

const path = (relative: string) => fileURLToPath(new URL(relative, import.meta.url));

async function bundle(entry: string, config: InlineConfig = {}): Promise<string> {
  const { output } = (await build({
    ...config,
    logLevel: 'error',
    build: { write: false, minify: false, ssr: !!config.ssr, rolldownOptions: { input: path(entry) } },
  })) as Rolldown.RolldownOutput;
  return output[0].code;
}

beforeAll(async () => {
  for (const [name, entry] of Object.entries(ENTRIES)) scripts.set(`/${name}.js`, await bundle(entry));
});

/** Opens a page that has `body`, and records its events and the tickets that it opens. */
async function openPage(newProfile: NewProfile, body: string, { origin = cluster.url, script = 'element' } = {}) {
  const profile = await newProfile(undefined, origin);
  const html = `<!doctype html><html lang="en"><meta charset="utf-8"><meta name="color-scheme" content="light dark">
    <title>Log in</title><link rel="icon" href="data:,"><script type="module" src="/${script}.js"></script>
    <link rel="stylesheet" href="/login.css"><main><h1>Log in</h1>${body}</main>`;
  const headers = { 'content-security-policy': POLICY };
  await profile.route('**/login', (route) => route.fulfill({ contentType: 'text/html', body: html, headers }));
  await profile.route('**/login.css', (route) => route.fulfill({ contentType: 'text/css', body: STYLE }));
  await profile.route(/\.js(\?|$)/, (route) =>
    route.fulfill({ contentType: 'text/javascript', body: scripts.get(new URL(route.request().url()).pathname) }),
  );
  const page = await profile.newPage();
  await page.setViewportSize(MOBILE);
  const seen = { events: [] as string[], tickets: 0 };
  page.on('response', (response) => {
    // A reply without a message, such as a new nonce, has its status in the headers.
    const isOpened = response.url().endsWith('/OpenTicket') && !response.headers()['grpc-status'];
    if (isOpened) seen.tickets++;
  });
  await page.exposeFunction('record', (event: string) => seen.events.push(event));
  await page.addInitScript(`for (const type of ['kindred-linked', 'kindred-failed'])
    addEventListener(type, ({ detail }) => record(type + ' ' + (detail.account ?? detail.reason)))`);
  await page.goto('/login');
  return { page, seen };
}

async function newPhone(account = `ann-${randomUUID().slice(0, 8)}`) {
  const phone = await Kindred.open({ url: cluster.url, storage: memoryStorage() });
  onTestFinished(() => phone.close());
  await phone.register({ account });
  return { phone, account };
}

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function readQr(page: Page): Promise<string> {
  await page.getByRole('img').waitFor();
  return ui.decodeScreenshot(await page.screenshot()) ?? 'no QR code';
}

/** Keeps the element from giving up on the check of a stored session, as it might on a busy machine. */
function extendDeadlines(page: Page) {
  return page.addInitScript(`const original = setTimeout;
    setTimeout = (handler, ms, ...rest) => original(handler, ms >= 5000 ? 12 * ms : ms, ...rest)`);
}

const focused = (page: Page) =>
  page.locator('kindred-link').evaluate(({ shadowRoot }) => shadowRoot?.activeElement?.getAttribute('part'));

test('a server can import it', async () => {
  expect((await import('@kindred/sdk/element')).TEXTS.qrLabel).toBe('QR code');
});

test('with only a URL, it links by an HTTPS QR code that is readable in any colors', async ({ newProfile }) => {
  const origin = await startGateway('--link-url', LINK_URL);
  const [{ phone, account }, stranger] = [await newPhone(), await newPhone()];
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>', { origin });
  await page.getByRole('img', { name: 'QR code' }).waitFor();
  await review(page, 'element-qr');
  await page.emulateMedia({ colorScheme: 'dark', forcedColors: IS_FIREFOX ? undefined : 'active' });
  const qr = await readQr(page);
  expect(qr).toContain(`${LINK_URL}#kindred://link/1?`);
  await page.emulateMedia({ forcedColors: null });

  const request = await phone.scan(qr);
  expect(request.device.name).toMatch(/^(Chrome|Firefox) on /);
  await ui.heading(page, 'Approve on your phone');
  await expect(stranger.phone.scan(qr)).rejects.toMatchObject({ reason: 'TICKET_ALREADY_USED' });
  await page.getByRole('alert').getByText('Two accounts scanned this code.').waitFor();
  await review(page, 'element-contested');
  await request.approve();
  await ui.heading(page, 'This browser is linked');
  await review(page, 'element-linked');
  await page.reload();
  await eventually(async () => expect(seen.events).toEqual(Array(2).fill(`kindred-linked ${account}`)));
  expect(seen.tickets).toBe(1);
});

test('a page that stays open after its link shows an unlink, and links again', async ({ newProfile }) => {
  const { phone, account } = await newPhone();
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  const { id } = await (await phone.scan(await readQr(page))).approve();
  await ui.heading(page, 'This browser is linked');
  await phone.unlink(id);
  await ui.shows(page, 'This device was unlinked from your primary device.');
  await ui.button(page, 'Show a new code').click();
  await (await phone.scan(await readQr(page))).approve();
  await eventually(async () => expect(seen.events).toEqual(Array(2).fill(`kindred-linked ${account}`)));
});

test('a stored session counts as linked until the cluster says that it has ended', async ({ newProfile }) => {
  const { phone, account } = await newPhone();
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  const { id } = await (await phone.scan(await readQr(page))).approve();
  await eventually(async () => expect(seen.events).toHaveLength(1));
  await page.goto('/icon.svg');
  await phone.unlink(id);

  await page.route('**/kindred.*/*', (route) => route.abort());
  await page.goto('/login');
  await ui.heading(page, 'This browser is linked');
  await page.goto('/icon.svg');
  await page.unrouteAll();
  await extendDeadlines(page);
  await page.goto('/login');
  await ui.shows(page, 'This device was unlinked from your primary device.');
  await capture(page, 'element-signed-out');
  await ui.button(page, 'Show a new code').click();
  await page.getByRole('img').waitFor();
  expect(seen.events).toEqual(Array(2).fill(`kindred-linked ${account}`));
});

test('a typed code works by keyboard, and a failure waits for the user', async ({ newProfile }) => {
  const { phone } = await newPhone();
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  await page.getByRole('timer').waitFor();
  expect(await focused(page)).toBeUndefined();
  await ui.button(page, 'Type a code instead').press('Enter');
  const code = await page.getByLabel('Code to type').innerText();
  expect(await focused(page)).toBe('title');
  await review(page, 'element-code');

  // The ticks of the countdown keep the focus, and are in no live region.
  await page.keyboard.press('Tab');
  const timer = page.getByRole('timer');
  const before = await timer.innerText();
  await eventually(async () => expect(await timer.innerText()).not.toBe(before));
  expect(await focused(page)).toBe('button secondary');
  expect(await timer.evaluate((timer) => timer.closest('[aria-live], [role=status], [role=alert]'))).toBeNull();

  const request = await phone.scan(code);
  expect(await page.getByLabel('Number to match').innerText()).toBe(request.number);
  await review(page, 'element-number');
  await request.deny();
  await ui.heading(page, 'Your phone denied the link');
  await review(page, 'element-denied');
  expect(seen.events).toEqual(['kindred-failed TICKET_DENIED']);
  expect(seen.tickets).toBe(2);
  await ui.button(page, 'Show a new code').click();
  expect(await page.getByLabel('Code to type').innerText()).not.toBe(code);

  // Other attributes keep the method that the user chose.
  const element = page.locator('kindred-link');
  await element.evaluate((element) => element.setAttribute('device-name', 'Kiosk'));
  expect((await phone.scan(await page.getByLabel('Code to type').innerText())).device.name).toBe('Kiosk');
  const bob = await newPhone();
  await element.evaluate((element, account) => element.setAttribute('account', account), bob.account);
  await eventually(async () => expect(bob.phone.state.linkRequest?.device.name).toBe('Kiosk'));
  await page.getByLabel('Code to type').waitFor();
  expect(await page.getByText(bob.account).count()).toBe(0);
});

test("it shows the owner's name and the app's reason, and never the account's id", async ({ newProfile }) => {
  const { phone, account } = await newPhone(`auth0|${randomUUID().slice(0, 8)}`);
  const { page } = await openPage(newProfile, '<kindred-link url="/" method="code"></kindred-link>');
  await (await phone.scan(await page.getByLabel('Code to type').innerText())).approve();
  await ui.heading(page, 'This browser is linked');
  expect(await page.getByText('auth0').count()).toBe(0);
  await backend('set-name', { account, name: 'Ann <img src=x>' });
  await ui.shows(page, 'It belongs to the account Ann <img src=x>.');
  await capture(page, 'element-name');

  // A listener that comes late gets the event, and its replacement does not get it again.
  const element = page.locator('kindred-link');
  const listen = () =>
    element.evaluate(async (element) => {
      let calls = 0;
      element.addEventListener('kindred-linked', () => calls++);
      await new Promise((resolve) => setTimeout(resolve));
      return calls;
    });
  expect([await listen(), await listen()]).toEqual([1, 0]);

  await backend('revoke-access', { account, reason: 'password_changed', show_reason: true });
  await ui.shows(page, 'password_changed');
  await capture(page, 'element-app-reason');
  const texts = { 'appReason.password_changed': 'Your password has changed.' };
  await element.evaluate((element, texts) => void Object.assign(element, { texts }), texts);
  await ui.shows(page, 'Your password has changed.');
});

test('on a shared computer, the session survives a reload, but neither its tab nor its lifetime', async ({
  newProfile,
}) => {
  const { phone } = await newPhone();
  const { page } = await openPage(newProfile, '<kindred-link url="/" shared></kindred-link>');
  const request = await phone.scan(await readQr(page));
  expect(request.lifetimeMs).toBe(3_600_000);
  await request.approve();
  await ui.shows(page, 'The session ends on');
  await review(page, 'element-shared');
  await page.reload();
  await ui.heading(page, 'This browser is linked');
  expect(await page.evaluate(async () => [await indexedDB.databases(), localStorage.length])).toEqual([[], 0]);

  const next = await changeWindows(() => page.context().newPage());
  await next.goto('/login');
  await (await phone.scan(await readQr(next))).approve({ lifetimeMs: 1_000 });
  await ui.shows(next, 'The session has expired.');
  await capture(next, 'element-expired');
  await changeWindows(() => next.close());

  // A tab that is reopened later gets its sessionStorage back.
  await page.addInitScript('{ const { now } = Date; Date.now = () => now() + 600_000 }');
  await page.reload();
  await ui.heading(page, 'Scan with your phone');
});

test('turning `shared` on cancels the pairing that would have lasted', async ({ newProfile }) => {
  const { phone } = await newPhone();
  const { page } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  const lasting = await phone.scan(await readQr(page));
  await page.locator('kindred-link').evaluate((element) => element.toggleAttribute('shared'));
  const db = await database(page, 'kindred');
  await eventually(async () =>
    expect(await db.evaluate(async (db) => (await db.get('device')).phase.kind)).toBe('unlinked'),
  );
  await expect(lasting.approve()).rejects.toMatchObject({ reason: 'TICKET_CANCELLED' });
  expect((await phone.scan(await readQr(page))).lifetimeMs).toBe(3_600_000);
});

test('a move keeps its ticket, and a removal releases its client', async ({ newProfile }) => {
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  const qr = await page.getByRole('img').elementHandle();
  const element = await page.locator('kindred-link').elementHandle();
  const locks = async () => (await page.evaluate(() => navigator.locks.query())).held?.length;
  await page.evaluate("import('/element.js?again')");
  await element?.evaluate((element) => document.querySelector('main')?.prepend(element));
  expect(await qr?.evaluate((qr) => qr.isConnected)).toBe(true);
  expect(await locks()).toBeGreaterThan(0);

  await element?.evaluate((element) => element.remove());
  await eventually(async () => expect(await locks()).toBe(0));
  await element?.evaluate((element) => document.querySelector('main')?.append(element));
  expect(await readQr(page)).toContain('kindred://link/1?');
  expect(seen.tickets).toBe(1);
});

test('it takes its account, texts and colors from the page, even before it is defined', async ({ newProfile }) => {
  const { phone, account } = await newPhone();
  const markup = `<kindred-link url="/" method="code" account="${account}" device-name="Kiosk"></kindred-link>`;
  const { page } = await openPage(newProfile, markup, { script: 'none' });
  await page.locator('kindred-link').evaluate((element: HTMLElementTagNameMap['kindred-link']) => {
    element.texts = { expiresIn: '{time} <b>übrig</b>', 'advice.TICKET_DENIED': 'Abgelehnt.' };
    element.style.setProperty('--kindred-accent', 'rgb(1, 2, 3)');
  });
  await page.evaluate("import('/element.js')");
  await ui.shows(page, /^\d:\d\d <b>übrig<\/b>$/);
  const request = await phone.scan(await page.getByLabel('Code to type').innerText());
  expect(request.device.name).toBe('Kiosk');
  await request.deny();
  await ui.shows(page, 'Abgelehnt.');
  const color = await ui.button(page, 'Show a new code').evaluate((button) => getComputedStyle(button).backgroundColor);
  expect(color).toBe('rgb(1, 2, 3)');
});

test('it explains a bad URL, and starts over for another cluster only when asked', async ({ newProfile }) => {
  const { page, seen } = await openPage(newProfile, '<kindred-link url="ftp://gateway"></kindred-link>');
  await ui.shows(page, 'Invalid url: expected an http or https URL');
  const element = page.locator('kindred-link');
  await element.evaluate((element) => element.setAttribute('url', '/'));
  await page.getByRole('img').waitFor();

  const stored = async () => (await database(page, 'kindred')).evaluate(async (db) => (await db.get('device')).cluster);
  const other = '00'.repeat(16);
  const meetOtherCluster = async () => {
    // Leave the page first, or one of its writes could undo the edit.
    await page.goto('/icon.svg');
    const db = await database(page, 'kindred');
    await db.evaluate(async (db, cluster) => db.put('device', { ...(await db.get('device')), cluster }), other);
    // A browser that was set up for another cluster has no token of this one.
    await db.evaluate((db) => db.delete('token'));
    await page.goto('/login');
    await element.evaluate((element) => element.setAttribute('url', '/'));
    await ui.heading(page, 'This browser was set up for another service');
  };
  const startOver = async () => {
    expect(await stored()).toBe(other);
    await ui.button(page, 'Start over').click();
    await page.getByRole('img').waitFor();
    expect(await stored()).not.toBe(other);
    expect(seen.events.at(-1)).toBe('kindred-failed CLUSTER_MISMATCH');
  };
  await meetOtherCluster();
  await review(page, 'element-other-cluster');
  await startOver();

  // A session of that cluster is not announced either.
  const { phone } = await newPhone();
  await (await phone.scan(await readQr(page))).approve();
  await ui.heading(page, 'This browser is linked');
  await extendDeadlines(page);
  await meetOtherCluster();
  await startOver();
  expect(seen.events.filter((event) => event.startsWith('kindred-linked'))).toHaveLength(1);
});

test('it does not announce a session that the cluster has lost, and links again', async ({ newProfile }) => {
  const { page, seen } = await openPage(newProfile, '<kindred-link url="/"></kindred-link>');
  const { phone } = await newPhone();
  const link = async () => {
    await (await phone.scan(await readQr(page))).approve();
    await ui.heading(page, 'This browser is linked');
  };
  await link();
  await extendDeadlines(page);
  await loseSession(page, 'kindred');
  await ui.heading(page, 'Link this browser again');
  await review(page, 'element-lost');
  await ui.button(page, 'Show a new code').click();
  await link();
  await eventually(async () => expect(seen.events).toHaveLength(3));
  expect(seen.events[1]).toBe('kindred-failed SESSION_LOST');
});

test('the last QR code counts down to its expiry, and one that is overdue in an outage is hidden', async ({
  newProfile,
}) => {
  const { page } = await openPage(newProfile, '<kindred-link></kindred-link>');
  // A real code is first due after a minute.
  const show = (connection: string, refreshInMs: number) =>
    page.evaluate(`document.querySelector('kindred-link').client = {
      state: { status: 'pairing', connection: '${connection}',
        pairing: { method: 'qr', step: 'offered', qr: 'text',
          refreshAt: Date.now() + ${refreshInMs}, expiresAt: Date.now() + 600000 } },
      on: () => () => {}, link: () => new Promise(() => {}), diagnose: () => new Promise(() => {}) }`);
  await show('reconnecting', 600_000);
  await page.getByRole('img').waitFor();
  expect(await page.locator('[part=countdown]').innerText()).toMatch(/^Expires in/);
  await show('reconnecting', -1);
  await page.getByRole('img').waitFor({ state: 'detached' });
  await ui.shows(page, 'Getting a code…');
  await show('online', -1);
  await ui.shows(page, 'This code changes in 0:00');
});

test('a code that expires unscanned gets a diagnosis only if something else is wrong', async ({ newProfile }) => {
  const { page } = await openPage(newProfile, '<kindred-link></kindred-link>');
  const diagnoses = async (cause: string) => {
    await page.evaluate(`isDiagnosed = false; document.querySelector('kindred-link').client = {
      state: { status: 'unlinked', failure: { reason: 'TICKET_EXPIRED', metadata: {}, attempt: { stage: 'scan' } } },
      on: () => () => {}, link: async () => {},
      diagnose: async () => (isDiagnosed = true, { cause: '${cause}', message: '', advice: [], evidence: [] }) }`);
    await eventually(async () => expect(await page.evaluate('isDiagnosed')).toBe(true));
    await ui.shows(page, 'The code has expired');
    return page.locator('[part=diagnosis]').count();
  };
  expect([await diagnoses('SERVER'), await diagnoses('LOCAL_STATE')]).toEqual([1, 0]);
});

test('a refused origin is told from a gateway that does not answer, and neither blames the user', async ({
  browser,
}) => {
  // Playwright answers preflights itself on a page with routes, so this page has a server.
  const site = createServer(({ url = '' }, response) => {
    response.setHeader('content-type', scripts.has(url) ? 'text/javascript' : 'text/html');
    response.end(scripts.get(url) ?? `<meta name="color-scheme" content="light dark"><style>${STYLE}</style>`);
  });
  const broken = createServer((_, response) => response.destroy());
  const gateways = [await startGateway('--allow-origin', 'https://app.example.com'), await listen(broken)];
  const origin = await listen(site);
  const show = async (url: string) => {
    const page = await changeWindows(() => browser.newPage());
    onTestFinished(() => changeWindows(() => page.close()));
    await page.goto(origin);
    await page.evaluate(
      `document.body.innerHTML = '<kindred-link url="${url}"></kindred-link>'; import('/element.js')`,
    );
    await page.getByText('Figures', { exact: true }).waitFor({ timeout: WAIT_MS });
    await capture(page, url === gateways[0] ? 'element-refused-origin' : 'element-safe-steps');
    expect(await page.getByText(/no need to reload|Refresh this page/).count()).toBe(1);
    return page.locator('[part=diagnosis]').innerText();
  };
  const [refused, unreachable] = await Promise.all(gateways.map(show));
  expect(refused).toMatch(/It is the service, not you.*does not accept calls from this page/s);
  expect(refused).not.toContain('network');
  expect(unreachable).toMatch(/No cause was found.*Refresh.*another browser.*private window.*time.*another network/s);
});

test('it asks for the status twice a minute at most, and keeps an outage that it can no longer confirm', async ({
  newProfile,
}) => {
  const { page } = await openPage(newProfile, '<kindred-link></kindred-link>');
  await page.clock.install();
  await page.evaluate(`polls = 0; Object.assign(document.querySelector('kindred-link'), {
    texts: { 'outage.linkingDown': 'Gestört' },
    client: { state: { status: 'unlinked' }, on: () => () => {}, link: () => new Promise(() => {}),
      status: async () => polls++ ? { condition: 'unreachable' } : { linking: 'outage', incidents: [] } } })`);
  await page.clock.runFor(600_000);
  await ui.shows(page, 'Gestört');
  const polls = await page.evaluate<number>('polls');
  expect(polls).toBeGreaterThan(1);
  expect(polls).toBeLessThanOrEqual(21);
  await page.locator('kindred-link').evaluate((element) => element.remove());
  await page.clock.runFor(600_000);
  expect(await page.evaluate('polls')).toBeLessThanOrEqual(polls + 1);
});

test("it works in React, with the app's client", async ({ newProfile }) => {
  const { phone, account } = await newPhone();
  const { page, seen } = await openPage(newProfile, '<div id="app"></div>', { script: 'react' });
  const request = await phone.scan(await readQr(page));
  expect(request.device.name).toMatch(/^(Chrome|Firefox) on /);
  await request.approve();
  await ui.shows(page, `Welcome, ${account}`);
  await eventually(async () => expect(seen.events).toEqual([`kindred-linked ${account}`]));
  expect(seen.tickets).toBe(1);
});

// The SDK's package installs React 18, and this one React 19.
test.for([
  { major: 18, modules: '../../sdk/node_modules' },
  { major: 19, modules: '../node_modules' },
])('React $major reports each link once, before or after hydration', async ({ major, modules }, { newProfile }) => {
  const resolve = { alias: { react: path(`${modules}/react`), 'react-dom': path(`${modules}/react-dom`) } };
  const input = await bundle('support/hydrated-page.ts', { resolve, ssr: { noExternal: true } });
  const server = spawnSync(process.execPath, ['--input-type=module'], { input, encoding: 'utf8', timeout: WAIT_MS });
  expect(server.stderr).toBe('');
  expect(server.stdout).toContain('<kindred-link class="login" url="/">');
  scripts.set('/hydrated.js', await bundle('support/hydrated-page.ts', { resolve }));

  const { phone, account } = await newPhone();
  const { page } = await openPage(newProfile, `<div id="app">${server.stdout}</div>`, { script: 'hydrated' });
  const { id } = await (await phone.scan(await readQr(page))).approve();
  await ui.heading(page, 'This browser is linked');
  await page.evaluate('hydrate()');
  await ui.heading(page, 'Welcome');
  await ui.shows(page, `React ${major} is linked: [${account}]`);
  await phone.unlink(id);
  await ui.shows(page, `is signed-out: [${account}]`);
  await ui.button(page, 'Show a new code').click();
  await (await phone.scan(await readQr(page))).approve();
  await ui.shows(page, `is linked: [${account},${account}]`);
  const logged = (await page.consoleMessages()).map((message) => message.text());
  expect(logged.filter((text) => /^Warning|hydrat(ion|ed but)/i.test(text))).toEqual([]);
});
