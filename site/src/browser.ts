// Opens the built site in Chromium, from file:// and without a network.

import { existsSync, readdirSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { type Browser, chromium, type Page } from 'playwright-core';
import { OUTPUT } from './repository.js';

const NAMES = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome'];
export const DESKTOP = { width: 1280, height: 900 };
export const PHONE = { width: 390, height: 844 };

export function launch(): Promise<Browser> {
  const directories = (process.env.PATH ?? '').split(delimiter);
  const candidates = NAMES.flatMap((name) => directories.map((directory) => join(directory, name)));
  const executablePath = process.env.KINDRED_CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!executablePath) throw new Error('Chromium is not on PATH: install it, or set KINDRED_CHROMIUM to its path');
  return chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] });
}

/** Returns once the diagrams are drawn. `path` may have a query and an anchor. */
export async function visit(page: Page, path: string): Promise<void> {
  await page.goto(`${pathToFileURL(OUTPUT).href}/${path}`);
  await page.waitForFunction(() => !document.querySelector('.diagram[aria-busy]'));
}

/** The pages that mdBook wrote, without the frame that it uses as a sidebar when scripts are off. */
export function builtPages(site: string): string[] {
  const paths = readdirSync(site, { recursive: true, encoding: 'utf8' });
  return paths.filter((path) => path.endsWith('.html') && !path.startsWith('api/') && path !== 'toc.html');
}
