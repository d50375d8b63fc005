// The output of `make site`, as a reader sees it on a phone without a network.

import assert from 'node:assert/strict';
import { after, afterEach, describe, test } from 'node:test';
import { builtPages, launch, PHONE, visit } from './browser.js';
import { OUTPUT } from './repository.js';

const browser = await launch();
const page = await browser.newPage({ viewport: PHONE, offline: true });
const problems: string[] = [];
const report = (problem: string) => problems.push(`${page.url()}: ${problem}`);
page.on('pageerror', (error) => report(error.message));
page.on('request', (request) => request.url().startsWith('file:') || report(`requests ${request.url()}`));
page.on('requestfailed', (request) => {
  // Under file://, TypeDoc falls back to icons that a script inserts.
  if (request.url().endsWith('/assets/icons.svg')) return;
  if (request.failure()?.errorText !== 'net::ERR_ABORTED') report(`cannot load ${request.url()}`);
});

await describe('the site', () => {
  afterEach(() => assert.deepEqual(problems.splice(0), []));
  after(() => browser.close());

  void test('every page fits the screen and draws its diagrams', async () => {
    for (const path of builtPages(OUTPUT).filter((path) => !path.startsWith('source/'))) {
      await visit(page, path);
      const found = await page.locator('#mdbook-content').evaluate((content) => ({
        overflow: Math.max(content.scrollWidth - content.clientWidth, document.body.scrollWidth - innerWidth),
        undrawn: content.querySelectorAll('.language-mermaid').length,
        hasDiagram: content.querySelector('.diagram svg') !== null,
        hasMermaid: 'mermaid' in window,
      }));
      if (found.overflow > 0) report(`is ${found.overflow} pixels too wide`);
      if (found.undrawn > 0) report(`has ${found.undrawn} diagrams that are not drawn`);
      if (found.hasMermaid && !found.hasDiagram) report('loads Mermaid without needing it');
    }
  });

  void test('a diagram follows the theme', async () => {
    await visit(page, 'index.html');
    const light = await page
      .locator('.diagram svg')
      .first()
      .evaluate((svg) => getComputedStyle(svg).fill);
    await page.click('#mdbook-theme-toggle');
    await page.click('#mdbook-theme-navy');
    await page.waitForFunction(
      (light) => getComputedStyle(document.querySelector('.diagram svg')!).fill !== light,
      light,
    );
  });

  void test('search puts the guide before the references', async () => {
    const expected = { 'restore a backup': 'back-up-and-restore', 'rotate keys': 'rotate-keys' };
    for (const [query, guide] of Object.entries(expected)) {
      await visit(page, `index.html?search=${query}`);
      await page.locator('#mdbook-searchresults a').first().click();
      await page.waitForLoadState();
      assert.match(page.url(), new RegExp(`/how-to/${guide}.html`));
    }
  });

  void test('search finds a part of a dotted name', async () => {
    await visit(page, 'index.html?search=replace_after');
    await page.locator('#mdbook-searchresults a[href*="manage-nodes"]').first().waitFor();
  });

  void test('the API references open', async () => {
    for (const language of ['typescript', 'python', 'rust']) {
      await visit(page, 'reference/client-apis.html');
      await page.locator(`main a[href*="api/${language}/"]`).first().click();
      await page
        .locator('h1', { hasText: /kindred/i })
        .first()
        .waitFor();
      await page.waitForLoadState();
    }
  });
});
