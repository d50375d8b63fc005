// Takes a picture of a page in site/out.

import { resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { DESKTOP, launch, PHONE, visit } from './browser.js';

const flag = { type: 'boolean' } as const;
const { values, positionals } = parseArgs({ allowPositionals: true, options: { phone: flag, dark: flag, full: flag } });
const [path, file] = positionals;
if (!path || !file) {
  console.error('usage: npm --prefix site run picture -- PAGE.html[#ANCHOR] FILE.png [--phone] [--dark] [--full]');
  process.exit(2);
}

const browser = await launch();
const viewport = values.phone ? PHONE : DESKTOP;
const page = await browser.newPage({ viewport, colorScheme: values.dark ? 'dark' : 'light', offline: true });
await visit(page, path);
// npm runs a script in the package's directory.
await page.screenshot({ path: resolve(process.env.INIT_CWD ?? '', file), fullPage: values.full });
await browser.close();
