// The output of `make site`, as a reader sees it on a phone without a network.

import assert from 'node:assert/strict';
import { after, afterEach, test } from 'node:test';
import axe from 'axe-core';
import type { Route } from 'playwright-core';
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
  const expected = {
    backup: 'back-up-and-restore',
    'restore a backup': 'back-up-and-restore',
    'rotate keys': 'rotate-keys',
    'Single server': 'one-machine',
    'install on one machine': 'one-machine',
    'get the debian package': 'one-machine',
  };
  for (const [query, guide] of Object.entries(expected)) {
    await visit(page, `index.html?search=${query}`);
    await page.locator('#mdbook-searchresults a').first().click();
    await page.waitForLoadState();
    assert.match(page.url(), new RegExp(`/how-to/${guide}.html`));
  }
});

void test('search highlights only the starts of words, and no word that the index omits', async () => {
  const distinct = async (selector: string, length: number) => {
    const texts = await page.locator(selector).allTextContents();
    return [...new Set(texts.map((text) => text.toLowerCase().slice(0, length)))].sort();
  };
  await visit(page, 'index.html?search=restore a backup');
  const first = page.locator('#mdbook-searchresults a').first();
  await first.waitFor();
  assert.deepEqual(await distinct('.teaser em', 6), ['backup', 'restor']);
  await first.click();
  await page.locator('mark').first().waitFor();
  assert.deepEqual(await distinct('mark', Infinity), ['backup', 'restore']);

  await visit(page, 'how-to/one-machine.html?highlight=one');
  const before = await page.locator('mark').evaluateAll((marks) => marks.map((it) => it.previousSibling?.textContent));
  assert.ok(before.length > 0 && !before.some((text) => text?.endsWith('ph')));
});

void test('the steps of a restore name the command of a machine with setup', async () => {
  await visit(page, 'how-to/back-up-and-restore.html');
  await page.getByRole('link', { name: 'kindred setup restore' }).click();
  await page.waitForURL(/one-machine.html#restore$/);
});

void test('search finds a part of a dotted name', async () => {
  await visit(page, 'index.html?search=replace_after');
  await page.locator('#mdbook-searchresults a[href*="manage-nodes"]').first().waitFor();
});

void test('search puts the definition of a pasted name first', async () => {
  const expected = {
    'kindred ctl account why': /cli\/ctl.*#kindred-ctl-account-why$/,
    'account why': /#kindred-ctl-account-why$/,
    'account_recovery.wait': /configuration.*#account_recovery$/,
    'list-sessions': /http-api.*#post-v1list-sessions$/,
    ApproveTicket: /grpc\/pairing.*#pairingapproveticket-method$/,
  };
  await visit(page, 'index.html?search=phone');
  const first = page.locator('#mdbook-searchresults a').first();
  await first.waitFor();
  for (const [name, url] of Object.entries(expected)) {
    await page.fill('#mdbook-searchbar', name);
    assert.match((await first.getAttribute('href')) ?? '', url);
  }
});

void test('the keyboard scrolls a table, chooses a theme and opens the sidebar', async () => {
  await visit(page, 'reference/grpc/pairing.html');
  await page.locator('.table-wrapper[tabindex="0"]').first().press('ArrowRight');
  await page.waitForFunction(() => document.activeElement!.scrollLeft > 0);
  await page.press('#mdbook-theme-toggle', 'Enter');
  await page.press('#mdbook-theme-light', 'ArrowDown');
  assert.equal(await page.locator(':focus').innerText(), 'Dark');
  await page.press('#mdbook-sidebar-toggle', 'Enter');
  await page.locator('#mdbook-sidebar').waitFor();
});

void test('the sidebar closes when a heading is chosen', async () => {
  await visit(page, 'tutorial.html');
  await page.click('#mdbook-sidebar-toggle');
  await page.locator('.on-this-page a').first().click();
  await page.locator('#mdbook-sidebar').waitFor({ state: 'hidden' });
});

void test('the configuration is readable without scrolling sideways', async () => {
  await visit(page, 'reference/configuration.html');
  const block = page.locator('.language-toml', { hasText: '[account_recovery]' }).last();
  assert.equal(await block.evaluate((code) => code.scrollWidth - code.clientWidth), 0);
});

void test('a late diagram leaves the reader where they have scrolled', async () => {
  const scrollFirst = async (route: Route) => {
    await page.mouse.move(200, 400);
    await page.mouse.wheel(0, 600);
    await page.waitForFunction(() => scrollY > 500);
    await route.continue();
  };
  await page.route('**/mermaid.js', scrollFirst, { times: 1 });
  await visit(page, 'concepts.html#concepts');
  assert.ok(await page.evaluate(() => scrollY > 500));
});

void test('text and links have enough contrast in both themes', async () => {
  for (const theme of ['light', 'navy']) {
    await visit(page, 'contents.html');
    await page.evaluate((theme) => localStorage.setItem('mdbook-theme', theme), theme);
    for (const path of ['how-to/add-to-an-app.html', 'reference/http-api.html']) {
      await visit(page, path);
      await page.evaluate(axe.source);
      const { violations } = await page.evaluate<axe.AxeResults>(
        `axe.run('main', { runOnly: ['color-contrast', 'link-in-text-block'], preload: false })`,
      );
      for (const { id, nodes } of violations) report(`${id} in the ${theme} theme: ${nodes[0]?.html}`);
    }
  }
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
