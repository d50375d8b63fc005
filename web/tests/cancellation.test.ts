// What the user cancels does not happen when the network returns, or else the page says that it was too late.

import type { Page } from 'playwright-core';
import { describe, expect } from 'vitest';
import { capture, review, test, type NewProfile } from './support/browser';
import * as ui from './support/pages';
import { linkDevice } from './support/phone';

const UNKNOWN = 'It is not known yet whether it had already arrived.';
const BOTH = ["Ann's phone", 'Laptop'];

async function phoneWithLaptop(newProfile: NewProfile): Promise<Page> {
  const { phone } = await ui.register(await newProfile());
  await linkDevice(phone, 'Laptop');
  await ui.listsDevices(phone, BOTH);
  return phone;
}

/** Makes all new calls of a page fail. A `delivered` method reaches the cluster, and only its reply is lost. */
async function cutNetwork(page: Page, delivered?: string) {
  const network = { isDown: true, sentLater: [] as string[] };
  await page.route('**/kindred.*/*', async (route) => {
    const method = route.request().url().split('/').at(-1) ?? '';
    if (!network.isDown) network.sentLater.push(method);
    if (!network.isDown || method === 'GetNonce') return route.continue();
    if (method === delivered) await route.fetch();
    await route.abort();
  });
  return network;
}

/** Runs `act`, and waits until the request that it causes has failed. */
async function fail(page: Page, method: string, act: () => Promise<void>): Promise<void> {
  await Promise.all([page.waitForEvent('requestfailed', (request) => request.url().endsWith(`/${method}`)), act()]);
}

/** Lets the page's timers fire that are due within the longest delay between two retries. */
const skipBackoff = (page: Page) => page.clock.fastForward(9_000);

const LEAVE = {
  Cancel: (page: Page) => ui.confirm(page, 'Cancel'),
  Escape: (page: Page) => page.keyboard.press('Escape'),
  Back: (page: Page) => page.evaluate(() => history.back()),
  // Playwright turns off the cache that keeps a page after Back has left it.
  pagehide: (page: Page) => page.evaluate(() => void dispatchEvent(new PageTransitionEvent('pagehide'))),
  close: (page: Page) => page.evaluate(() => document.querySelector('dialog')?.close()),
};

describe.concurrent('a cancelled request', () => {
  test.for([
    ['Delete account', 'Delete', 'Delete', 'The account was not deleted.'],
    ['Unlink Laptop', 'Unlink', 'Unlink', 'Laptop is still linked.'],
    ['Sign out all other devices', 'Sign out', 'UnlinkOthers', 'Your other devices are still signed in.'],
    ['Sign out of this phone', 'Sign out', 'SignOutPrimary', 'This device is still signed in.'],
  ] as const)('to %s is not sent again', async ([open, confirm, method, outcome], { newProfile }) => {
    const phone = await phoneWithLaptop(newProfile);
    await phone.clock.install();
    await phone.evaluate(() => history.pushState(null, ''));
    // All four use one dialog component, so one of them tries every way of leaving it.
    const ways = method === 'Delete' ? LEAVE : { Cancel: LEAVE.Cancel };
    for (const [how, leave] of Object.entries(ways)) {
      await ui.button(phone, open).click();
      await phone.getByRole('dialog').waitFor();
      const network = await cutNetwork(phone);
      await fail(phone, method, () => ui.confirm(phone, confirm));
      await leave(phone);
      await ui.shows(phone, UNKNOWN);
      if (how === 'Cancel') await review(phone, `cancel-unknown-${method}`);
      network.isDown = false;
      await skipBackoff(phone);
      await ui.shows(phone, outcome);
      if (how === 'Cancel') await capture(phone, `cancel-in-time-${method}`);
      expect(network.sentLater, how).not.toContain(method);
      await phone.unrouteAll({ behavior: 'ignoreErrors' });
    }
    await phone.reload();
    await ui.listsDevices(phone, BOTH);
  });

  test('that had already arrived is reported as too late', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile());
    // Without the watch, only a later call can tell the page of the deletion.
    await phone.route('**/WatchAccount', (route) => route.abort());
    await phone.reload();
    await ui.button(phone, 'Delete account').click();
    const network = await cutNetwork(phone, 'Delete');
    await fail(phone, 'Delete', () => ui.confirm(phone, 'Delete'));
    await ui.confirm(phone, 'Cancel');
    await ui.shows(phone, UNKNOWN);
    network.isDown = false;
    await ui.shows(phone, 'It was too late to cancel. The account was deleted.');
    await review(phone, 'cancel-too-late');
  });

  test('to approve or to unlink gives way to the later answer', async ({ newProfile }) => {
    const phone = await phoneWithLaptop(newProfile);
    await phone.route('**/{Unlink,ApproveTicket}', (route) => route.abort());
    await fail(phone, 'Unlink', () => ui.button(phone, "This wasn't me").click());
    await ui.button(phone, 'It was me').click();
    await ui.shows(phone, 'Laptop is still linked.');

    const stranger = await ui.openCompanion(await newProfile(), 'Stranger');
    await ui.scan(phone, stranger);
    await fail(phone, 'ApproveTicket', () => ui.button(phone, 'Approve').click());
    await ui.button(phone, 'Deny').click();
    await ui.heading(stranger, 'Your phone denied the link');

    await phone.unrouteAll();
    await phone.route('**/ApproveTicket', (route) => route.fetch().then(() => route.abort()));
    await ui.button(stranger, 'Show a new code').click();
    await ui.scan(phone, stranger);
    await ui.button(phone, 'Approve').click();
    await ui.shows(stranger, 'Signed in as');
    await ui.button(phone, 'Deny').click();
    await ui.shows(phone, 'It was too late: the device had already been approved.');
    await capture(phone, 'deny-too-late');
    await phone.unrouteAll({ behavior: 'ignoreErrors' });
  });
});
