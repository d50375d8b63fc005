import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Locator, Page } from 'playwright-core';
import { PNG } from 'pngjs';
import { describe, expect } from 'vitest';
import { IS_FIREFOX, MOBILE, capture, launch } from './support/browser';
import { ctl } from './support/cluster';
import { eventually } from './support/eventually';
import * as ui from './support/pages';
import { linkDevice, test } from './support/phone';

describe.concurrent('linking', () => {
  // The first code lasts for a minute.
  test('the QR code rotates when its countdown ends', { tags: 'slow' }, async ({ newProfile, sdkPhone }) => {
    const companion = await ui.openCompanion(await newProfile());
    const first = await ui.qrText(companion);
    await companion
      .getByRole('timer')
      .getByText(/^0:[0-4]/)
      .waitFor();
    await companion.getByRole('timer').getByText(/^0:0/).waitFor();
    await eventually(async () => expect(await ui.qrText(companion)).not.toBe(first));
    expect(await companion.getByRole('timer').innerText()).toMatch(/^0:([01]\d|20)$/);
    const request = await sdkPhone.client.scan(ui.decodeScreenshot(await companion.screenshot()) ?? 'no QR code');
    await request.approve();
    await ui.shows(companion, 'Signed in as');
  });

  test('a newcomer links a second tab with the keyboard alone', async ({ newProfile, onTestFinished }) => {
    // Firefox sends keys to buttons only in the window that has the focus, and other tests would take it.
    const browser = await launch();
    onTestFinished(() => browser.close());
    const companion = await ui.openCompanion(await newProfile(browser));
    await capture(companion, 'qr');
    const popup = companion.waitForEvent('popup');
    await tabTo(companion, companion.getByRole('link', { name: 'Open the demo phone' }));
    const phone = await popup;
    await phone.setViewportSize(MOBILE);
    await ui.shows(phone, /Registration is open/);
    await capture(phone, 'phone-welcome');
    await tabTo(phone, ui.button(phone, 'Create account'));
    await ui.heading(phone, 'Link a device');
    await capture(phone, 'phone-home');
    await tabTo(phone, ui.button(phone, 'Scan the code in the other window'));
    await ui.heading(companion, 'Approve on your phone');
    await eventually(async () => expect(await focusedText(phone)).toBe('Link this device?'));
    await capture(companion, 'scanned');
    await capture(phone, 'phone-approval');
    await tabTo(phone, ui.button(phone, 'Approve'));

    await ui.hasHistory(companion);
    await eventually(async () => expect(await focusedText(companion)).toBe('Your chats'));
    await ui.shows(phone, 'History sent');
    await capture(companion, 'chats');
    await capture(phone, 'phone-linked');
    await tabTo(companion, companion.getByRole('button', { name: 'Family' }));
    await ui.shows(companion, 'I will bring dessert.');
  });

  test('links by a QR code decoded from a screenshot', async ({ newProfile }) => {
    const { phone, account } = await ui.register(await newProfile());
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    await companion.emulateMedia({ colorScheme: 'dark' });
    const screenshot = await companion.screenshot();
    expect(ui.decodeScreenshot(screenshot)).toBe(await ui.qrText(companion));

    // All images use one dialog, because Firefox does not always report a second one.
    const [chooser] = await Promise.all([phone.waitForEvent('filechooser'), ui.button(phone, 'Choose image').click()]);
    const chooseImage = (buffer: Buffer) => chooser.setFiles({ name: 'screenshot.png', mimeType: 'image/png', buffer });
    await chooseImage(Buffer.from('not an image'));
    await ui.shows(phone, /not an image that this browser can read/);
    await chooseImage(await phone.screenshot());
    await ui.shows(phone, /No QR code was found/);
    await capture(phone, 'phone-error');
    await chooseImage(screenshot);
    expect(await ui.fact(phone, 'Device').textContent()).toBe('Laptop');
    expect(await ui.fact(phone, 'Network').textContent()).toBe('Same as this phone');
    await ui.approve(phone, companion);
    await ui.shows(companion, account);
    await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
  });

  test('links by a typed code and a match number', async ({ newProfile }) => {
    const { phone, account } = await ui.register(await newProfile(), { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile());
    await ui.button(companion, 'Type a code instead').click();
    const mistype = (code: string) => ui.enter(phone, (code.startsWith('B') ? 'C' : 'B') + code.slice(1));
    await mistype(await companion.getByLabel('Code to type').innerText());
    await ui.shows(phone, 'Check it, or get a new code');

    // The phone is told of a code that is only for its account.
    await companion.locator('kindred-link').evaluate((element, id) => element.setAttribute('account', id), account);
    await ui.shows(phone, /is showing a code/);
    const code = await companion.getByLabel('Code to type').innerText();
    await capture(companion, 'code');
    await capture(phone, 'phone-code');

    await mistype(code);
    await ui.shows(phone, 'CODE_MISMATCH');
    await ui.enter(phone, ` ${code.toLowerCase().replace('-', ' ')} `);
    const number = await companion.getByLabel('Number to match').innerText();
    expect(number).toMatch(/^\d{4}$/);
    expect(await phone.getByLabel('Number to match').innerText()).toBe(number);
    await capture(companion, 'number');
    await capture(phone, 'phone-number');
    await ui.approve(phone, companion);
    await ui.hasHistory(companion);
  });

  // Only Chromium can play a file as a camera.
  test.skipIf(IS_FIREFOX)('links through the camera', async ({ newProfile, onTestFinished }) => {
    const companion = await ui.openCompanion(await newProfile());
    const directory = await mkdtemp(join(tmpdir(), 'kindred-camera-'));
    onTestFinished(() => rm(directory, { recursive: true }));
    const video = join(directory, 'qr.y4m');
    const browser = await launch([
      '--use-fake-ui-for-media-stream',
      '--use-fake-device-for-media-stream',
      `--use-file-for-fake-video-capture=${video}`,
    ]);
    onTestFinished(() => browser.close());
    const profile = await newProfile(browser);
    const { phone } = await ui.register(profile);

    await ui.button(phone, 'Use camera').click();
    await ui.shows(phone, /paste the text of the QR code instead/);
    // The camera works once its file exists.
    await writeFile(video, stillVideo(await companion.screenshot()));
    await ui.button(phone, 'Use camera').click();
    await ui.approve(phone, companion);
  });

  test('a reload in the middle of pairing continues it', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    const beforeReload = await ui.qrText(companion);
    await companion.reload();
    await ui.enter(phone, beforeReload);
    await ui.heading(companion, 'Approve on your phone');
    // Each load publishes the history key, and a page that leaves before it has done so gets no history.
    const published = companion.waitForResponse((response) => response.request().method() === 'PUT');
    await companion.reload();
    await ui.heading(companion, 'Approve on your phone');
    await published;

    // The approval arrives while the page is away.
    await companion.goto('about:blank');
    await ui.button(phone, 'Approve').click();
    await ui.shows(phone, 'Did you sign in on this new device?');
    await ui.shows(phone, 'Waiting for that device');
    await companion.goto('/');
    await ui.hasHistory(companion);
    await ui.listsDevices(phone, ["Ann's phone", 'Laptop']);
  });

  test('a denied or cancelled link says so, and a new code works', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile());
    const companion = await ui.openCompanion(await newProfile());
    await ui.scan(phone, companion);
    await ui.button(phone, 'Deny').click();
    await ui.heading(companion, 'Your phone denied the link');
    await capture(companion, 'denied');
    await ui.button(companion, 'Show a new code').click();

    await ui.scan(phone, companion);
    await ui.button(companion, 'Cancel').click();
    await ui.qrText(companion);
    await ui.button(phone, 'Approve').click();
    await ui.shows(phone, 'The other device cancelled the request.');
    expect(await ui.button(phone, 'Approve').count()).toBe(0);
    await ui.button(phone, 'Back to your devices').click();
    await ui.listsDevices(phone, ["Ann's phone"]);
    await ui.link(phone, companion);
  });

  test('at the device limit, the owner names the device to replace', async ({ newProfile }) => {
    const { phone, account } = await ui.register(await newProfile());
    await ctl('account', account, 'limit', '1');
    const old = await ui.openCompanion(await newProfile(), 'Old laptop');
    await ui.link(phone, old);
    const companion = await ui.openCompanion(await newProfile(), 'New laptop');
    await ui.scan(phone, companion);
    await phone.getByLabel(/reached the limit/).waitFor();
    await ui.button(phone, 'Approve').click();
    await ui.shows(phone, 'Choose the device to sign out');
    await phone.getByLabel(/reached the limit/).selectOption({ index: 1 });
    await capture(phone, 'phone-limit');
    await ui.approve(phone, companion);
    await ui.shows(old, 'A newly linked device replaced this one.');
    await ui.listsDevices(phone, ["Ann's phone", 'New laptop']);
  });

  test('device names appear as text', async ({ newProfile }) => {
    const markup = '<img src=x onerror=alert(1)>';
    const { phone } = await ui.register(await newProfile());
    const first = await ui.openCompanion(await newProfile());
    await ui.rename(first, markup);
    await ui.scan(phone, first);
    expect(await ui.fact(phone, 'Device').textContent()).toBe(markup);
    await ui.approve(phone, first);
    await linkDevice(phone, `\u202E${'W'.repeat(125)}`);

    for (const page of [phone, first]) {
      await ui.listsDevices(page, ["Ann's phone", markup, `\uFFFD${'W'.repeat(125)}`]);
      expect(await page.locator('main img').count()).toBe(0);
      await page.setViewportSize({ width: 320, height: 640 });
      expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(320);
    }
    await capture(phone, 'phone-names');
  });
});

/** Presses Tab until `target` has the focus, and then Enter. */
async function tabTo(page: Page, target: Locator): Promise<void> {
  await target.waitFor();
  await page.bringToFront();
  for (let presses = 0; !(await target.evaluate((element) => element === document.activeElement)); presses++) {
    expect(presses, 'presses of Tab').toBeLessThan(20);
    await page.keyboard.press('Tab');
  }
  await page.keyboard.press('Enter');
}

/** In Firefox, `:focus` matches only in the window that is in front. */
function focusedText(page: Page): Promise<string | null | undefined> {
  return page.evaluate(() => document.activeElement?.textContent);
}

/** A grey YUV4MPEG2 video of one frame, which Chromium's fake camera plays in a loop. */
function stillVideo(screenshot: Buffer): Buffer {
  const { data, width, height } = PNG.sync.read(screenshot);
  const luma = data.filter((_, index) => index % 4 === 1);
  const chroma = Buffer.alloc((width * height) / 2, 128);
  return Buffer.concat([Buffer.from(`YUV4MPEG2 W${width} H${height} F10:1 Ip A1:1 C420jpeg\nFRAME\n`), luma, chroma]);
}
