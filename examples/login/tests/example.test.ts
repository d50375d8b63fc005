import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import type { Page, Route } from 'playwright-core';
import { expect, test } from 'vitest';
import { FIRST_PASSWORD } from '../local/users.js';
import { capture, openIncident, startBrowser, startExample, temporaryDirectory } from './support.js';

const ANN = 'auth0|64f1';
const LAPTOP = '<img src=x> Ann’s & Bob’s';
const NEW_PASSWORD = 'battery staple';

test('the backend has at most 30 lines of Kindred code, in one file', () => {
  const read = (file: string) => readFileSync(new URL(`../backend/${file}`, import.meta.url), 'utf8');
  const files = readdirSync(new URL('../backend', import.meta.url));
  expect(files.filter((file) => read(file).includes('@kindred/'))).toEqual(['kindred.ts']);
  expect(read('kindred.ts').trimEnd().split('\n').length).toBeLessThanOrEqual(30);
});

test('a cluster that does not start says why', () => {
  const options = { cwd: new URL('..', import.meta.url), encoding: 'utf8', timeout: 120_000 } as const;
  const { status, stderr } = spawnSync('npm', ['start', '--', '--recovery-wait', 'soon'], options);
  expect([status, stderr]).toEqual([1, expect.stringContaining('`soon` is not a duration')]);
});

test('an account lives through a logout, a new phone, a password change and its deletion', async () => {
  // The waiting period outlasts the test, so a step that had to wait would fail.
  const [url, open] = await Promise.all([startExample('--recovery-wait', '1h'), startBrowser()]);
  const [oldPhone, laptop] = await Promise.all([open(`${url}/phone`), open(url)]);

  // The phone logs in and links a browser. The API knows both, and the webhook tells the owner.
  await capture(oldPhone, 'welcome');
  await logIn(oldPhone);
  expect(await whoAmI(oldPhone)).toMatchObject({ account: ANN, role: 'primary' });
  await link(laptop, oldPhone);
  await laptop.getByText('Signed in as ann').waitFor();
  const companion = await whoAmI(laptop);
  expect(companion).toMatchObject({ account: ANN, role: 'companion' });
  await expect.poll(() => notices(oldPhone)).toEqual([`New device: ${LAPTOP}`]);
  await capture(oldPhone, 'phone');
  expect((await fetch(`${url}/api/me`)).status).toBe(401);
  const forged = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: '{}' };
  expect((await fetch(`${url}/webhooks/kindred`, forged)).status).toBe(400);

  // The phone logs out and in again, and the browser keeps its session.
  await press(oldPhone, 'Log out');
  await logIn(oldPhone);
  expect(await whoAmI(oldPhone)).toMatchObject({ account: ANN, role: 'primary' });
  expect(await whoAmI(laptop)).toEqual(companion);
  await expect.poll(() => notices(laptop)).toEqual(['New phone: Phone', `New device: ${LAPTOP}`]);

  // A phone without a key logs in. The owner is told and objects, which that phone learns even after a reload.
  const phone = await open(`${url}/phone`);
  await logIn(phone);
  await expect.poll(async () => (await notices(laptop))[0]).toBe('Recovery started. Was that you?');
  await button(phone, 'Cancel').waitFor();
  await phone.reload();
  await press(laptop, 'It is not mine');
  await phone.getByText('One of your devices refused this phone.').waitFor();
  await capture(phone, 'refused');

  // It tries again, and the owner approves it on the old phone.
  await logIn(phone);
  const code = await phone.getByText(/^\d{6}$/).innerText();
  await capture(phone, 'waiting');
  await capture(oldPhone, 'recovery');
  await enterCode(oldPhone, code === '000000' ? '000001' : '000000');
  await oldPhone.getByText('That is not the code of this request.').waitFor();
  await enterCode(oldPhone, code);
  expect(await whoAmI(phone)).toMatchObject({ account: ANN, role: 'primary' });
  await button(oldPhone, 'Log in').waitFor();
  expect(await whoAmI(laptop)).toEqual(companion);
  expect(await laptop.evaluate(() => closeCodes)).toEqual([]);

  // A password change signs the browser out: its page, its WebSocket and a token that has not expired.
  await changePassword(laptop, 'not my password');
  await laptop.getByText('The current password is wrong.').waitFor();
  await capture(laptop, 'computer');
  const [before, after] = [await unsentRequest(laptop), await unsentRequest(laptop)];
  expect((await fetch(before)).status).toBe(200);
  await changePassword(laptop, FIRST_PASSWORD);
  await expect.poll(() => laptop.evaluate(() => closeCodes[0])).toBe(4401);
  const refusal = await fetch(after);
  expect([refusal.status, refusal.headers.get('X-Kindred-Verdict')]).toEqual([401, 'SIGNED_OUT']);
  await button(laptop, 'Show the QR code').waitFor();
  await laptop.getByText('You were signed out because the password changed.').waitFor();
  await capture(laptop, 'signed-out');
  expect(await whoAmI(phone)).toMatchObject({ role: 'primary' });
  await press(phone, 'Log out');
  await logIn(phone);
  await phone.getByText('The user name or the password is wrong.').waitFor();
  await capture(phone, 'provider');
  await enterPassword(phone, NEW_PASSWORD);
  expect(await whoAmI(phone)).toMatchObject({ account: ANN, role: 'primary' });

  // The owner disowns a new device from its notice.
  await link(laptop, phone);
  await expect.poll(async () => (await notices(phone))[0]).toBe(`New device: ${LAPTOP}`);
  await button(phone, "This wasn't me").first().press('Enter');
  await phone.getByText('That device is no longer linked.').waitFor();
  await button(laptop, 'Show the QR code').waitFor();
  await capture(phone, 'disowned');

  // The user deletes the account, and returns with the same `sub` to an empty one.
  await link(laptop, phone);
  phone.once('dialog', (dialog) => void dialog.accept());
  await press(phone, 'Delete the account');
  await logIn(phone, NEW_PASSWORD);
  expect(await whoAmI(phone)).toMatchObject({ account: ANN, role: 'primary' });
  await button(laptop, 'Show the QR code').waitFor();
  await expect.poll(() => devices(phone)).toEqual(['Phone primary, this device']);
  await phone.getByText('There are no notices.').waitFor();
});

test('a reinstalled phone needs only the login if the cluster trusts it, and is warned in an incident', async () => {
  const data = temporaryDirectory();
  const [url, open] = await Promise.all([startExample('--recovery-wait', '0s', '--data', data), startBrowser()]);
  const phone = await open(`${url}/phone`);
  // The token dates the login even for a client that does not ask for a fresh one.
  const withoutMaxAge = (route: Route) => route.continue({ url: route.request().url().replace('&max_age=0', '') });
  await phone.route(/max_age=0/, withoutMaxAge, { times: 1 });
  const [registration] = await Promise.all([phone.waitForRequest(/Account\/Register$/), logIn(phone)]);
  const [, claims = ''] = (registration.headers().authorization ?? '').split('.');
  expect(JSON.parse(Buffer.from(claims, 'base64url').toString())).toHaveProperty('auth_time');
  const first = await whoAmI(phone);
  await Promise.all([phone.waitForEvent('load'), press(phone, 'Simulate a reinstall')]);
  await logIn(phone);
  const second = await whoAmI(phone);
  expect(second).toMatchObject({ account: ANN, role: 'primary' });
  expect(second.id).not.toBe(first.id);
  await expect.poll(() => devices(phone)).toEqual(['Phone primary, this device']);
  await expect.poll(() => notices(phone)).toEqual(['New phone: Phone']);

  openIncident(data);
  await scan(await open(url), phone);
  await phone.getByRole('alert').getByText('beware of fake codes').waitFor();
  let warning = '';
  phone.on('dialog', (dialog) => {
    warning = dialog.message();
    dialog.accept().catch(() => {});
  });
  // While a node's cached status lacks the incident, there is no warning and the cluster refuses the logout.
  const logOut = () => button(phone, 'Log out').evaluateAll(([found]: HTMLElement[]) => found?.click());
  await expect.poll(() => warning || logOut(), { interval: 500 }).toMatch(/may not be able to link.*Log out anyway/);
  await button(phone, 'Log in').waitFor();
});

const button = (page: Page, name: string) => page.getByRole('button', { name });
/** Uses the keyboard, because a notice can move a button while the mouse clicks it. */
const press = (page: Page, name: string) => button(page, name).press('Enter');
const devices = (page: Page) => page.getByRole('region', { name: 'Devices' }).getByRole('listitem').allTextContents();
const notices = (page: Page) => page.getByRole('region', { name: 'Notices' }).locator('bdi').allTextContents();

async function logIn(phone: Page, password = FIRST_PASSWORD): Promise<void> {
  await press(phone, 'Log in');
  await enterPassword(phone, password);
}

async function enterPassword(page: Page, password: string): Promise<void> {
  await page.getByLabel('User name').fill('ann');
  await page.getByLabel('Password').fill(password);
  await press(page, 'Continue');
}

async function enterCode(oldPhone: Page, code: string): Promise<void> {
  await oldPhone.getByLabel('Code on the new phone').fill(code);
  await press(oldPhone, 'Move to that phone');
}

async function scan(computer: Page, phone: Page): Promise<void> {
  await computer.getByLabel('Device name').fill(LAPTOP);
  await press(computer, 'Show the QR code');
  await phone.getByLabel('Text of the QR code').fill(await computer.getByLabel('Paste this text').inputValue());
  await capture(computer, 'qr');
  await press(phone, 'Scan');
  await phone.getByText(`Link ${LAPTOP} from`).waitFor();
}

async function link(computer: Page, phone: Page): Promise<void> {
  await scan(computer, phone);
  expect(await phone.getByText('beware of fake codes').count()).toBe(0);
  await capture(phone, 'approve');
  await press(phone, 'Approve');
  await button(computer, 'Log out').waitFor();
}

/** Returns the API's answer, once the page shows it. */
async function whoAmI(page: Page): Promise<{ id: string }> {
  const answered = page.waitForResponse((response) => response.url().endsWith('/api/me') && response.ok());
  await press(page, 'Ask the API');
  const session = (await (await answered).json()) as { id: string };
  await page.getByText(session.id).waitFor();
  return session;
}

/** Makes the page sign an API request, and takes it before it reaches the backend. */
async function unsentRequest(page: Page): Promise<Request> {
  await page.route('**/api/me', (route) => route.abort());
  const [request] = await Promise.all([page.waitForEvent('requestfailed'), press(page, 'Ask the API')]);
  await page.unroute('**/api/me');
  return new Request(request.url(), { headers: request.headers() });
}

async function changePassword(page: Page, current: string): Promise<void> {
  await page.getByLabel('Current password').fill(current);
  await page.getByLabel('New password').fill(NEW_PASSWORD);
  await press(page, 'Change and sign out browsers');
}
