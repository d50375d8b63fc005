// Chromium, or Firefox with KINDRED_BROWSER=firefox, with one isolated profile per device. A test fails if any of its
// pages throws, violates the Content-Security-Policy or contacts another origin.

import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import axe from 'axe-core';
import { chromium, firefox, type Browser, type BrowserContext, type Page } from 'playwright-core';
import { test as base, expect } from 'vitest';
import { cluster } from './cluster';
import { WAIT_MS } from './eventually';

/** The headless shell opens a profile for a fraction of the CPU time, because it has no window to draw. */
const CHROMIUM_NAMES = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
const OFFLINE_FLAGS = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-sync'];
export const DESKTOP = { width: 1100, height: 720 };
export const MOBILE = { width: 390, height: 720 };

export const IS_FIREFOX = process.env.KINDRED_BROWSER === 'firefox';

/** Before a screenshot in Firefox, Playwright adds the style `body {}`. The reports name its hash, or its `eval`. */
const SCREENSHOT_STYLE = /sha256-YjaKGiklmzC6wjXA513HAMmzus8VE61XCOT|style-src-elem blocked inline from \S+%3E%20eval$/;

function findProgram(variable: string, names: string[]): string {
  const directories = (process.env.PATH ?? '').split(delimiter);
  const candidates = names.flatMap((name) => directories.map((directory) => join(directory, name)));
  const path = process.env[variable] ?? candidates.find((path) => existsSync(path));
  if (!path) throw new Error(`${names[0]} is not on PATH: install it, or set ${variable} to its path`);
  return path;
}

/** `flags` are Chromium's. */
export function launch(flags: string[] = []): Promise<Browser> {
  if (IS_FIREFOX) {
    // This channel drives an unpatched Firefox over WebDriver BiDi.
    const executablePath = findProgram('KINDRED_FIREFOX', ['firefox', 'firefox-esr']);
    // Scrollbars take no width, as on a phone and in headless Chromium.
    const firefoxUserPrefs = { 'ui.useOverlayScrollbars': 1 };
    return firefox.launch({ channel: 'moz-firefox', executablePath, firefoxUserPrefs });
  }
  const executablePath = findProgram('KINDRED_CHROMIUM', CHROMIUM_NAMES);
  return chromium.launch({ executablePath, args: [...OFFLINE_FLAGS, ...flags] });
}

let lastWindowChange: Promise<unknown> = Promise.resolve();

/** Firefox can fail to open a window while another one is only partly there, so concurrent tests take turns. */
export function changeWindows<T>(change: () => Promise<T>): Promise<T> {
  if (!IS_FIREFOX) return change();
  const result = lastWindowChange.then(change, change);
  lastWindowChange = result;
  return result;
}

export type NewProfile = (browser?: Browser, origin?: string) => Promise<BrowserContext>;

export const test = base.extend<{ browser: Browser; newProfile: NewProfile }>({
  browser: [
    // eslint-disable-next-line no-empty-pattern -- Vitest reads a fixture's dependencies from this pattern.
    async ({}, use) => {
      const browser = await launch();
      await use(browser);
      await browser.close();
    },
    { scope: 'worker' },
  ],
  newProfile: async ({ browser: shared, task }, use) => {
    const profiles: BrowserContext[] = [];
    const problems: string[] = [];
    await use(async (browser = shared, origin = cluster.url) => {
      const profile = await browser.newContext({
        baseURL: origin,
        viewport: DESKTOP,
        locale: 'en-GB',
        reducedMotion: 'reduce',
      });
      profile.setDefaultTimeout(WAIT_MS);
      await monitor(profile, origin, problems);
      profiles.push(profile);
      return profile;
    });
    if (task.result?.state === 'fail') await printPages(profiles);
    await changeWindows(() => Promise.all(profiles.map((profile) => profile.close())));
    expect(problems.filter((problem) => !(IS_FIREFOX && SCREENSHOT_STYLE.test(problem)))).toEqual([]);
  },
});

async function monitor(profile: BrowserContext, origin: string, problems: string[]): Promise<void> {
  profile.on('weberror', (error) => problems.push(`page error: ${error.error().stack}`));
  profile.on('dialog', (dialog) => {
    problems.push(`script dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  profile.on('request', (request) => {
    if (new URL(request.url()).origin !== origin) problems.push(`external request: ${request.url()}`);
  });
  profile.on('console', (message) => {
    if (/Content.Security.Policy/i.test(message.text())) problems.push(message.text());
  });
  await profile.addInitScript(() => {
    addEventListener('securitypolicyviolation', (event) => {
      console.error(
        `Content-Security-Policy: ${event.violatedDirective} blocked ${event.blockedURI} from ${event.sourceFile}`,
      );
    });
  });
}

async function printPages(profiles: BrowserContext[]): Promise<void> {
  for (const page of profiles.flatMap((profile) => profile.pages())) {
    const log = (await page.consoleMessages()).slice(-5).map((message) => message.text());
    // Unlike the page's text, this has the values of fields and shows which buttons are busy.
    const content = await page.locator('body').ariaSnapshot().catch(String);
    console.error([`--- ${page.url()}`, content, ...log].join('\n'));
  }
}

/** With KINDRED_SCREENSHOTS, saves the page to that directory: light and dark, at desktop and phone width. */
export async function capture(page: Page, name: string): Promise<void> {
  const directory = process.env.KINDRED_SCREENSHOTS;
  const original = page.viewportSize();
  if (!directory || !original) return;
  for (const viewport of page.url().endsWith('/phone') ? [MOBILE] : [DESKTOP, MOBILE]) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ['dark', 'light'] as const) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: join(directory, `${name}-${viewport.width}-${colorScheme}.png`), fullPage: true });
    }
  }
  await page.setViewportSize(original);
}

/** Captures the page, and checks its accessibility in both color schemes. */
export async function review(page: Page, name: string): Promise<void> {
  await capture(page, name);
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  for (const colorScheme of ['dark', 'light'] as const) {
    await page.emulateMedia({ colorScheme });
    const only = colorScheme === 'dark' ? { runOnly: ['color-contrast'] } : {};
    // Describing and transferring the checks that passed would take longer than making them.
    const options = JSON.stringify({ ...only, resultTypes: ['violations'] });
    const violations = await page.evaluate<axe.Result[]>(`axe.run(${options}).then((all) => all.violations)`);
    expect(violations.map(({ id, nodes }) => [id, ...nodes.map(({ html }) => html)])).toEqual([]);
  }
}
