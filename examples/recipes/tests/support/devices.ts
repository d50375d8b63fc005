import { randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { Kindred, memoryStorage } from '@kindred/sdk';
import jsQR from 'jsqr';
import { type Browser, chromium, type Page } from 'playwright-core';
import { PNG } from 'pngjs';
import { afterAll, expect, inject, onTestFinished } from 'vitest';

const OFFLINE_FLAGS = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-sync'];
export const urls = inject('urls');
let browser: Browser | undefined;
afterAll(() => browser?.close());

function findChromium(): string {
  const directories = (process.env.PATH ?? '').split(delimiter);
  const names = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
  const candidates = names.flatMap((name) => directories.map((directory) => join(directory, name)));
  const path = process.env.KINDRED_CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!path) throw new Error('chromium is not on PATH: install it, or set KINDRED_CHROMIUM to its path');
  return path;
}

/** A fresh profile. The test fails if the page throws, as React does when hydration fails. */
export async function newPage(): Promise<Page> {
  browser ??= await chromium.launch({ executablePath: findChromium(), args: OFFLINE_FLAGS });
  const page = await browser.newPage({ viewport: { width: 390, height: 720 } });
  const errors: Error[] = [];
  page.setDefaultTimeout(45_000);
  page.on('pageerror', (error) => errors.push(error));
  onTestFinished(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(page.url(), await page.locator('body').ariaSnapshot());
    await page.close();
    expect(errors).toEqual([]);
  });
  return page;
}

export async function newPhone(account = `ann-${randomUUID()}@example.com`): Promise<Kindred> {
  const phone = await Kindred.open({ url: urls.gateway, storage: memoryStorage() });
  onTestFinished(() => phone.close());
  await phone.register({ account });
  return phone;
}

export const companions = async (phone: Kindred) =>
  (await phone.listDevices()).filter(({ role }) => role === 'companion');
export const qrCode = (page: Page) => page.locator('[part=qr]');
export const greeting = (page: Page, phone: Kindred) => page.getByText(`Hello, ${phone.state.session?.account}`);

/** Reads the QR code from the screen, approves it, and waits for the app. Returns the only companion. */
export async function scan(page: Page, phone: Kindred) {
  let text = '';
  await expect
    .poll(async () => {
      const { data, width, height } = PNG.sync.read(await qrCode(page).screenshot());
      return (text = jsQR(new Uint8ClampedArray(data), width, height)?.data ?? '');
    })
    .not.toBe('');
  await (await phone.scan(text)).approve();
  await greeting(page, phone).waitFor();
  await expect.poll(() => companions(phone)).toHaveLength(1);
  return (await companions(phone))[0];
}
