// Policies and incidents apply to the whole cluster, so these tests run one at a time and undo their changes.

import type { Page } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';
import { inLineHeaders } from '../../sdk/test/support/refusals';
import { capture, review, test } from './support/browser';
import { ctl, rollOut, startGateway } from './support/cluster';
import { eventually } from './support/eventually';
import * as ui from './support/pages';
import { linkDevice } from './support/phone';

const MESSAGE = 'Linking is slow in 東京. <img src=x onerror=alert(1)> We are working on it.';
const OPEN_TICKET = '/kindred.pairing.v1.Pairing/OpenTicket';

const verdict = (page: Page, text: string) =>
  page.getByRole('region', { name: 'Is it me or the server?' }).getByText(text).waitFor();

/** The dialog asks for the status once. That may take too long, or reach a node whose cache lacks the incident. */
function openUntilWarned(page: Page, button: string): Promise<void> {
  return eventually(async () => {
    await ui.button(page, button).click();
    const text = await page.getByRole('dialog').innerText();
    const warning = 'The service has problems. If you sign out now, you may not be able to link this device again';
    if (!text.includes(warning)) await ui.confirm(page, 'Cancel');
    expect(text).toContain(warning);
  });
}

async function withPolicy(policy: string): Promise<void> {
  onTestFinished(() => ctl('rollout', 'rollback'));
  await rollOut(policy);
}

test(
  "during an incident, pages show the operator's message and ask before signing devices out",
  { tags: 'slow' },
  async ({ newProfile }) => {
    const { phone, account } = await ui.register(await newProfile());
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    await ui.link(phone, companion);
    const { incident } = await ctl('incident', 'open', '--message', MESSAGE);
    onTestFinished(() => ctl('incident', 'close', String(incident.id)));
    await ui.shows(companion, MESSAGE);
    expect(await companion.locator('main img').count()).toBe(0);
    await capture(companion, 'incident');
    await openUntilWarned(companion, 'Sign out');
    await ui.button(companion, 'Sign out anyway').waitFor();
    await capture(companion, 'incident-sign-out');
    await ui.button(companion, 'Cancel').click();

    await ui.button(phone, 'Sign out all other devices').click();
    await ui.confirm(phone, 'Sign out');
    await phone.getByRole('dialog').getByText(MESSAGE).waitFor();
    await capture(phone, 'phone-incident');
    await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
    await ui.confirm(phone, 'Sign out anyway');
    await ui.shows(companion, 'One of your devices signed out all the others.');

    const newPhone = await ui.openTab(await newProfile(), '/phone');
    await ui.button(newPhone, 'Lost your phone? Recover an account').click();
    await newPhone.getByLabel('Account name').fill(account);
    await ui.button(newPhone, 'Start recovery').click();
    await ui.heading(newPhone, 'Replace your phone during an incident?');
    await capture(newPhone, 'phone-incident-recovery');
    await ui.button(newPhone, 'Replace it now').click();
    await ui.heading(newPhone, 'Link a device');
    await ui.shows(phone, 'The account moved to a new phone.');

    await openUntilWarned(newPhone, 'Sign out of this phone');
    await ui.confirm(newPhone, 'Sign out');
    await newPhone.getByRole('dialog').getByText(MESSAGE).waitFor();
    await capture(newPhone, 'phone-incident-sign-out');
    await ui.confirm(newPhone, 'Sign out anyway');
    await ui.heading(newPhone, 'You were signed out');
  },
);

test('during an incident, the login screen has its latest update, and an approval warns of fake codes', async ({
  newProfile,
}) => {
  const { phone } = await ui.register(await newProfile());
  const id = String((await ctl('incident', 'open', '--message', MESSAGE)).incident.id);
  onTestFinished(() => ctl('incident', 'close', id));
  for (const update of ['We have found the cause.', 'A fix is rolling out.'])
    await ctl('incident', 'update', id, '--message', update);
  const companion = await ui.openCompanion(await newProfile());
  const outage = companion.locator('[part=outage][role=status]');
  // A node caches the status, and the element's next poll is far off.
  await eventually(async () => {
    await companion.reload();
    await outage.getByText('A fix is rolling out.').waitFor({ timeout: 10_000 });
  });
  expect(await companion.getByText(MESSAGE).count()).toBe(1);
  expect(await outage.innerText()).not.toContain('found the cause');
  await review(companion, 'incident-login');
  await companion.locator('kindred-link').evaluate((element) => element.toggleAttribute('hide-status'));
  await outage.waitFor({ state: 'detached' });

  await phone.reload();
  await ui.scan(phone, companion);
  await phone.getByRole('alert').getByText('Beware of fake codes').waitFor();
  await review(phone, 'phone-incident-approval');
  await ui.button(phone, 'Approve').click();
  await ui.confirm(phone, 'Link it');
  await ui.button(companion, 'Sign out').waitFor();
});

test('a stepped-up QR pairing shows the same number on both screens', async ({ newProfile }) => {
  await withPolicy('step_up = "always"');
  const { phone } = await ui.register(await newProfile());
  const companion = await ui.openCompanion(await newProfile());
  await ui.scan(phone, companion);
  const number = await companion.getByLabel('Number to match').innerText();
  expect(number).toMatch(/^\d{4}$/);
  expect(await phone.getByLabel('Number to match').innerText()).toBe(number);
  await capture(companion, 'step-up');
  await ui.approve(phone, companion);
});

test('an outdated app is told to update', async ({ newProfile }) => {
  await withPolicy('min_app_versions = { web = "9.1" }');
  const companion = await ui.openTab(await newProfile(), '/');
  await ui.heading(companion, 'Update this app');
  await ui.shows(companion, 'Linking needs version 9.1 or later.');
  await verdict(companion, 'It is this version of the app');
  await companion.getByText('Figures', { exact: true }).click();
  await ui.shows(companion, 'clock is right');
  await capture(companion, 'outdated');
});

test('when QR codes are not allowed, the page offers a typed code', async ({ newProfile }) => {
  await withPolicy('methods = ["code"]');
  const { phone } = await ui.register(await newProfile());
  const companion = await ui.openTab(await newProfile(), '/');
  await ui.heading(companion, 'QR codes are turned off');
  await capture(companion, 'method-not-allowed');
  await ui.button(companion, 'Type a code instead').click();
  await ui.enter(phone, await companion.getByLabel('Code to type').innerText());
  await ui.approve(phone, companion);
});

test('a refused link is diagnosed on both screens', async ({ newProfile }) => {
  const { phone, account } = await ui.register(await newProfile());
  await linkDevice(phone, 'Tablet');
  const companion = await ui.openCompanion(await newProfile());
  await ui.scan(phone, companion);
  await ctl('account', account, 'limit', '1');
  await ui.button(phone, 'Approve').click();
  await Promise.all([phone, companion].map((page) => verdict(page, 'It is this account')));
  await companion.getByText('Figures', { exact: true }).click();
  await review(companion, 'diagnosis');
  await capture(phone, 'phone-diagnosis');
});

test('a pairing that is stuck offline says so, and continues afterwards', async ({ newProfile }) => {
  const profile = await newProfile();
  await profile.route(`**${OPEN_TICKET}`, (route) => route.abort());
  const companion = await ui.openTab(profile, '/');
  await ui.shows(companion, 'Reconnecting');
  await profile.setOffline(true);
  await verdict(companion, 'This device is offline.');
  await capture(companion, 'offline');
  await profile.setOffline(false);
  await profile.unrouteAll();
  await ui.qrText(companion);
});

test('while admission refuses, the page says that it is trying again, and then shows a code', async ({
  newProfile,
}) => {
  const headers = await rateLimitRefusal();
  const profile = await newProfile();
  await profile.route(`**${OPEN_TICKET}`, (route) => route.fulfill({ headers }));
  const companion = await ui.openTab(profile, '/');
  await ui.shows(companion, /Too many requests come from your network. Trying again in/);
  await companion.getByText('Figures', { exact: true }).waitFor();
  await review(companion, 'busy');
  await profile.unrouteAll({ behavior: 'wait' });
  await ui.qrText(companion);
  expect(await companion.getByText(/Trying again|Is it me/).count()).toBe(0);
});

test('a page in line waits calmly past a reload and the deadline, and then shows a code', async ({ newProfile }) => {
  const profile = await newProfile();
  await profile.clock.install();
  await profile.route(`**${OPEN_TICKET}`, (route) => route.fulfill({ headers: inLineHeaders() }));
  const companion = await ui.openTab(profile, '/');
  await ui.heading(companion, 'You are in line');
  await companion.reload();
  await ui.heading(companion, 'You are in line');
  // The failure of `link` at its deadline starts a diagnosis.
  await Promise.all([companion.waitForRequest('**/Diagnose'), profile.clock.fastForward(30_000)]);
  await ui.heading(companion, 'You are in line');
  await review(companion, 'in-line');
  expect(await companion.getByText(/Trying again|Reconnecting|Is it me/).count()).toBe(0);
  await profile.unrouteAll({ behavior: 'wait' });
  await ui.qrText(companion);
});

/** A gateway's refusal of too many tickets. It is replayed, because the gateway's allowance returns with time. */
async function rateLimitRefusal(): Promise<Record<string, string>> {
  const url = await startGateway('--anonymous-writes-per-minute', '30');
  const request = { method: 'POST', headers: { 'content-type': 'application/grpc-web' }, body: new Uint8Array(5) };
  return eventually(async () => {
    const replies = await Promise.all(Array.from({ length: 40 }, () => fetch(url + OPEN_TICKET, request)));
    const refusal = replies.find(({ headers }) => headers.get('grpc-status') === '8');
    if (!refusal) throw new Error('the gateway refused no request');
    return Object.fromEntries(refusal.headers);
  });
}
