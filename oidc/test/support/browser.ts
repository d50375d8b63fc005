import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import type { Kindred } from '@kindred/sdk';
import jsQR from 'jsqr';
import type { BrowserContextOptions, Page } from 'playwright-core';
import { PNG } from 'pngjs';
import { expect, onTestFinished } from 'vitest';

const FLAGS = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-sync'];
export const PHONE_SCREEN = { viewport: { width: 360, height: 740 }, hasTouch: true, isMobile: true };

function findChromium(): string {
  const names = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
  const candidates = names.flatMap((name) => process.env.PATH!.split(delimiter).map((it) => join(it, name)));
  const path = process.env.KINDRED_CHROMIUM ?? candidates.find(existsSync);
  if (!path) throw new Error('chromium is not on PATH: install it, or set KINDRED_CHROMIUM to its path');
  return path;
}

/** The test fails if the page throws or violates its CSP. */
export async function newPage(options?: BrowserContextOptions): Promise<Page> {
  const { chromium } = await import('playwright-core');
  const browser = await chromium.launch({ executablePath: findChromium(), args: FLAGS });
  const page = await (await browser.newContext(options)).newPage();
  const problems: string[] = [];
  page.context().setDefaultTimeout(60_000);
  page.on('pageerror', (error) => problems.push(String(error.stack)));
  page.on('console', (message) => /Content.Security.Policy/i.test(message.text()) && problems.push(message.text()));
  onTestFinished(async ({ task }) => {
    if (task.result?.state === 'fail')
      console.error(page.url(), await page.locator('body').ariaSnapshot().catch(String));
    await browser.close();
    expect(problems).toEqual([]);
  });
  return page;
}

export const click = (page: Page, name: string) => page.getByRole('button', { name, exact: true }).click();

/** Waits for the text, and checks that the page fits its screen. Saves pictures if KINDRED_SCREENSHOTS is set. */
export async function shows(page: Page, text: string, picture?: string): Promise<void> {
  await page.getByText(text).first().waitFor();
  if (!picture) return;
  await page.waitForLoadState();
  expect(await page.evaluate('document.documentElement.scrollWidth')).toBeLessThanOrEqual(page.viewportSize()!.width);
  const directory = process.env.KINDRED_SCREENSHOTS;
  if (!directory) return;
  for (const colorScheme of ['dark', 'light'] as const) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: join(directory, `oidc-${picture}-${colorScheme}.png`), caret: 'initial' });
  }
}

export async function scanAndApprove(page: Page, phone: Kindred) {
  let text: string | undefined;
  const read = async () => {
    const { data, width, height } = PNG.sync.read(
      await page.getByRole('img', { name: 'QR code' }).screenshot({ caret: 'initial' }),
    );
    return (text = jsQR(new Uint8ClampedArray(data), width, height)?.data);
  };
  await expect.poll(read).toBeDefined();
  const request = await phone.scan(text!);
  const { id } = await request.approve();
  return { id, name: request.device.name, request };
}
