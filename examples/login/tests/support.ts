// Runs the example as a user does, and opens its pages in Chromium with one profile per device.

import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { createInterface } from 'node:readline';
import { chromium, type Page } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';

const WAIT_MS = 30_000;
const OFFLINE_FLAGS = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-sync'];

declare global {
  /** The codes with which the page's WebSockets were closed. */
  var closeCodes: number[];
}

/** Returns the app's URL. The test fails if the example does not stop cleanly, or leaves its gateway running. */
export async function startExample(...args: string[]): Promise<string> {
  const cwd = new URL('..', import.meta.url);
  const npm = spawn('npm', ['start', '--', ...args], { cwd, stdio: ['ignore', 'pipe', 'inherit'] });
  const exited = once(npm, 'exit');
  const servers: string[] = [];
  onTestFinished(async () => {
    npm.kill('SIGINT');
    expect(await exited).toEqual([0, null]);
    for (const server of servers) await expect(fetch(server)).rejects.toThrow();
  }, WAIT_MS);
  for await (const line of createInterface(npm.stdout)) {
    const url = /^Computer: +(\S+)\/$/.exec(line)?.[1];
    if (!url) continue;
    const { gateway } = (await (await fetch(`${url}/config.json`)).json()) as { gateway: string };
    servers.push(url, gateway);
    return url;
  }
  throw new Error('the example ended before it printed its URL');
}

export function temporaryDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'kindred-example-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  return directory;
}

/** `data` is the example's `--data` directory. */
export function openIncident(data: string): void {
  const config = readFileSync(join(data, 'amsterdam-0/kindred.toml'), 'utf8');
  const [, address = ''] = /^gateway = "(.+)"$/m.exec(config) ?? [];
  const args = ['ctl', '--address', address, '--tls', join(data, 'tls'), 'incident', 'open', '--message', 'Slow links'];
  execFileSync(process.env.KINDRED_BIN ?? 'kindred', args, { timeout: WAIT_MS });
}

function findChromium(): string {
  const directories = (process.env.PATH ?? '').split(delimiter);
  const names = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
  const candidates = names.flatMap((name) => directories.map((directory) => join(directory, name)));
  const path = process.env.KINDRED_CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!path) throw new Error('chromium is not on PATH: install it, or set KINDRED_CHROMIUM to its path');
  return path;
}

/** Returns a function that opens a URL on a new device. The test fails if a page throws or violates its CSP. */
export async function startBrowser(): Promise<(url: string) => Promise<Page>> {
  const browser = await chromium.launch({ executablePath: findChromium(), args: OFFLINE_FLAGS });
  const problems: string[] = [];
  onTestFinished(async ({ task }) => {
    const pages = task.result?.state === 'fail' ? browser.contexts().flatMap((profile) => profile.pages()) : [];
    for (const page of pages) console.error(`--- ${page.url()}\n${await page.innerText('body').catch(String)}`);
    await browser.close();
    expect(problems).toEqual([]);
  }, WAIT_MS);
  return async (url) => {
    const page = await browser.newPage({ locale: 'en-GB' });
    page.setDefaultTimeout(WAIT_MS);
    page.on('pageerror', (error) => problems.push(String(error.stack)));
    page.on('console', (message) => /Content.Security.Policy/i.test(message.text()) && problems.push(message.text()));
    await page.addInitScript(() => {
      globalThis.closeCodes = [];
      globalThis.WebSocket = class extends WebSocket {
        constructor(...args: ConstructorParameters<typeof WebSocket>) {
          super(...args);
          this.addEventListener('close', ({ code }) => closeCodes.push(code));
        }
      };
    });
    await page.goto(url);
    return page;
  };
}

/** With KINDRED_SCREENSHOTS, saves the page to that directory: light and dark, at phone width. */
export async function capture(page: Page, name: string): Promise<void> {
  const directory = process.env.KINDRED_SCREENSHOTS;
  if (!directory) return;
  await page.setViewportSize({ width: 390, height: 720 });
  for (const colorScheme of ['dark', 'light'] as const) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: join(directory, `example-${name}-${colorScheme}.png`), fullPage: true });
  }
}
