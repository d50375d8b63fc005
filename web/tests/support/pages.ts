// What a user does on the two pages.

import { randomUUID } from 'node:crypto';
import jsQR from 'jsqr';
import type { BrowserContext, Page } from 'playwright-core';
import { PNG } from 'pngjs';
import { expect } from 'vitest';
import { changeWindows, MOBILE } from './browser';
import { eventually } from './eventually';

export const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
export const heading = (page: Page, name: string) => page.getByRole('heading', { name, exact: true }).waitFor();
export const shows = (page: Page, text: string | RegExp) => page.getByText(text).waitFor();
export const confirm = (page: Page, name: string) =>
  page.getByRole('dialog').getByRole('button', { name, exact: true }).click();
export const qrText = (page: Page) => page.getByLabel('Text of the QR code', { exact: true }).inputValue();
export const fact = (page: Page, term: string) => page.locator(`dt:text-is("${term}") + dd`);
export const hasHistory = (page: Page) => shows(page, '12 chats received, end-to-end encrypted.');

export async function openTab(profile: BrowserContext, path: '/' | '/phone'): Promise<Page> {
  const page = await changeWindows(() => profile.newPage());
  if (path === '/phone') await page.setViewportSize(MOBILE);
  await page.goto(path);
  return page;
}

/** A phone with a new account. A transfer costs more than the rest of a link, so it sends history only if asked. */
export async function register(
  profile: BrowserContext,
  { sendsHistory = false } = {},
): Promise<{ phone: Page; account: string }> {
  if (!sendsHistory) await profile.addInitScript(hideHistoryKeys);
  const phone = await openTab(profile, '/phone');
  const account = `ann-${randomUUID().slice(0, 8)}`;
  await phone.getByLabel('Account name').fill(account);
  await phone.getByLabel('Phone name').fill("Ann's phone");
  await button(phone, 'Create account').click();
  await heading(phone, 'Link a device');
  return { phone, account };
}

/** The phone reads an empty key offer from the relay. A route would slow down all other requests of the page. */
function hideHistoryKeys(): void {
  const original = fetch;
  window.fetch = async (input, init) =>
    String(input).startsWith('/dev/relay/offer-') ? new Response('') : original(input, init);
}

/** A companion that shows a QR code. */
export async function openCompanion(profile: BrowserContext, name?: string): Promise<Page> {
  // Cheaper than `rename`, which needs a second ticket.
  if (name) await profile.addInitScript(saveName, name);
  const page = await openTab(profile, '/');
  await qrText(page);
  return page;
}

function saveName(name: string): void {
  // A new tab starts at about:blank, which has no storage.
  if (location.protocol === 'http:') localStorage.setItem('kindred-demo/companion/name', name);
}

export async function rename(companion: Page, name: string): Promise<void> {
  const before = await qrText(companion);
  await button(companion, 'Rename').click();
  await companion.getByLabel('Device name').fill(name);
  await confirm(companion, 'Save');
  await eventually(async () => expect(await qrText(companion)).not.toBe(before));
}

export async function enter(phone: Page, text: string): Promise<void> {
  await phone.getByLabel('Code, or text of the QR code').fill(text);
  await button(phone, 'Continue').click();
}

export async function scan(phone: Page, companion: Page): Promise<void> {
  await enter(phone, await qrText(companion));
  await heading(phone, 'Link this device?');
}

export async function approve(phone: Page, companion: Page): Promise<void> {
  await button(phone, 'Approve').click();
  await shows(companion, 'Signed in as');
  await heading(phone, 'Link a device');
}

export async function link(phone: Page, companion: Page): Promise<void> {
  await scan(phone, companion);
  await approve(phone, companion);
}

export async function listsDevices(page: Page, names: string[]): Promise<void> {
  const list = page.getByRole('list', { name: 'Your devices' }).locator('strong');
  await eventually(async () => expect(await list.allTextContents()).toEqual(names));
}

/** Decodes with another library than the app's. */
export function decodeScreenshot(screenshot: Buffer): string | undefined {
  const { data, width, height } = PNG.sync.read(screenshot);
  return jsQR(new Uint8ClampedArray(data), width, height)?.data;
}

/** From chunk `index` on, this page's uploads hang, as on a bad connection. */
export async function hangUploads(phone: Page, index: number): Promise<void> {
  await phone.route('**/dev/relay/chunk-*', async (route) => {
    if (Number(route.request().url().split('-').at(-1)) < index) await route.continue();
  });
}

/** Returns a check that the page has not navigated, and has shown neither a QR code nor a sign-out, since this call. */
export async function watchSignedIn(page: Page): Promise<() => Promise<void>> {
  // The handle becomes invalid if the page navigates.
  const interruptions = await page.evaluateHandle(() => {
    const seen: string[] = [];
    const check = () => document.body.innerText.includes('Signed in as') || seen.push(document.body.innerText);
    new MutationObserver(check).observe(document.body, { childList: true, subtree: true });
    check();
    return seen;
  });
  return async () => expect(await interruptions.jsonValue()).toEqual([]);
}

/** Counts the writes to a database, and the transactions that the page leaves open at the end of a task. */
export function countOpenTransactions(page: Page, database: string) {
  return page.evaluateHandle((database) => {
    const counts = { writes: 0, open: 0 };
    const committed = new WeakSet<IDBTransaction>();
    const [{ transaction }, { commit }] = [IDBDatabase.prototype, IDBTransaction.prototype];
    IDBTransaction.prototype.commit = function () {
      committed.add(this);
      commit.call(this);
    };
    IDBDatabase.prototype.transaction = function (stores, mode, options) {
      const begun = transaction.call(this, stores, mode, options);
      if (this.name === database) {
        if (mode === 'readwrite') counts.writes++;
        queueMicrotask(() => committed.has(begun) || counts.open++);
      }
      return begun;
    };
    return counts;
  }, database);
}

/** Stops a Chromium tab's scripts, while it keeps its locks. Returns the function that lets it go on. */
export async function freeze(page: Page): Promise<() => Promise<unknown>> {
  const debugging = await page.context().newCDPSession(page);
  await debugging.send('Debugger.enable');
  await debugging.send('Debugger.pause');
  return () => debugging.send('Debugger.resume');
}

/**
 * Freezes the first of two Chromium tabs that is about to write to the SDK's database, which `cause` must lead to.
 * Either may be the one, because the lead passes on when a busy machine keeps a tab from answering.
 */
export async function freezeFirstWriter(tabs: [Page, Page], cause: () => Promise<void>) {
  const arm = async (tab: Page) => {
    const debugging = await tab.context().newCDPSession(tab);
    await debugging.send('Debugger.enable');
    const armed = { tab, debugging, isPaused: false };
    debugging.once('Debugger.paused', () => (armed.isPaused = true));
    await tab.evaluate(pauseBeforeWrite);
    return armed;
  };
  const [first, second] = await Promise.all([arm(tabs[0]), arm(tabs[1])]);
  const disarmOther = async () => {
    await eventually(async () => expect([first.isPaused, second.isPaused]).toContain(true));
    const [frozen, running] = first.isPaused ? [first, second] : [second, first];
    await running.debugging.send('Debugger.disable');
    return { running: running.tab, thaw: () => frozen.debugging.send('Debugger.resume') };
  };
  return (await Promise.all([disarmOther(), cause()]))[0];
}

function pauseBeforeWrite(): void {
  const { transaction } = IDBDatabase.prototype;
  IDBDatabase.prototype.transaction = function (stores, mode, options) {
    if (mode === 'readwrite' && this.name === 'kindred-companion') {
      IDBDatabase.prototype.transaction = transaction;
      // eslint-disable-next-line no-debugger -- This is where the tab freezes.
      debugger;
    }
    return transaction.call(this, stores, mode, options);
  };
}
