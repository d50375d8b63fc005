// The operator's console. These tests have a cluster of their own, because they count its pairings and kill a node.
// They run in order, and each builds on the traffic of the earlier ones.

import { Kindred, memoryStorage } from '@kindred/sdk';
import { execFile } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Page } from 'playwright-core';
import { beforeAll, expect, onTestFinished } from 'vitest';
import { capture, DESKTOP, MOBILE, type NewProfile, test } from './support/browser';
import { eventually } from './support/eventually';
import * as ui from './support/pages';
import { type DevCluster, startCluster } from './support/setup';

const PAGES = ['Overview', 'Pairing health', 'Rollouts', 'Incidents', 'Accounts', 'Tickets'];
const HOSTILE = '<img src=x onerror=alert(1)> \u202egnp.exe';
const HOSTILE_SHOWN = '<img src=x onerror=alert(1)> [U+202E]gnp.exe';
const LAPTOP = { name: 'Work laptop', platform: 'web', appVersion: '2.8.1' };
const DESKTOP_APP = { name: 'Home PC', platform: 'desktop', appVersion: '5.1.0' };
const TABLET = { name: 'Tablet', platform: 'android', appVersion: '7.3.2' };
/** Refuses the current web app, so the guardrail must roll it back. */
const BAD_PLAN = `
policy.min_app_versions.web = "3.0"
stages = [{ platforms = ["web"], percent = 50, bake = "30m" }, { percent = 90, bake = "2h" }]
`;

let cluster: DevCluster;
let accounts = 0;

beforeAll(async () => {
  const started = await startCluster();
  cluster = started.cluster;
  return started.stop;
});

async function ctl(...args: string[]) {
  const flags = ['--address', cluster.nodes.map((node) => node.gateway).join(','), '--tls', cluster.tls];
  return JSON.parse((await promisify(execFile)(cluster.binary, ['ctl', ...flags, '--output', 'json', ...args])).stdout);
}

async function open(device: typeof LAPTOP): Promise<Kindred> {
  const client = await Kindred.open({ url: cluster.url, storage: memoryStorage(), device });
  onTestFinished(() => client.close());
  return client;
}

async function newPhone(account = `user-${++accounts}`): Promise<Kindred> {
  const phone = await open({ name: "Ann's phone", platform: 'android', appVersion: '7.3.2' });
  await phone.register({ account });
  return phone;
}

async function offer(device: typeof LAPTOP) {
  const companion = await open(device);
  let linked!: ReturnType<Kindred['link']>;
  const qr = await new Promise<string>((onQr, reject) => (linked = companion.link({ onQr })).catch(reject));
  return { companion, qr, linked };
}

async function link(phone: Kindred, device: typeof LAPTOP) {
  const { companion, qr, linked } = await offer(device);
  await (await phone.scan(qr)).approve();
  return linked.finally(() => companion.close());
}

/** Tries to link the devices to a new account. The policy may refuse them. */
async function traffic(...devices: (typeof LAPTOP)[]): Promise<void> {
  const phone = await newPhone();
  for (const [index, device] of devices.entries()) {
    // Devices with one name would count as repeated links.
    const named = { ...device, name: `${device.name} ${index + 1}` };
    await link(phone, named).catch((error) => expect(error.reason).toBe('CLIENT_OUTDATED'));
  }
  await phone.close();
}

async function signIn(newProfile: NewProfile): Promise<Page> {
  const page = await (await newProfile(undefined, new URL(cluster.console_url).origin)).newPage();
  await page.goto(cluster.console_url);
  return page;
}

async function visit(page: Page, name: string): Promise<void> {
  await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
  await page.locator(`header [aria-current]:text-is("${name}")`).waitFor();
}

const rows = (page: Page, table: string) => page.getByRole('table', { name: table, exact: true }).locator('tbody tr');

function reloadUntil(page: Page, text: string): Promise<void> {
  return eventually(async () => {
    await page.reload();
    expect(await page.innerText('main')).toContain(text);
  });
}

/** Checks that nothing sticks out at phone width, and takes the screenshots. */
async function inspect(page: Page, name: string): Promise<void> {
  await page.waitForLoadState();
  await capture(page, `console-${name}`);
  await page.setViewportSize(MOBILE);
  expect(await page.evaluate(() => document.documentElement.scrollWidth), name).toBe(MOBILE.width);
  await page.setViewportSize(DESKTOP);
}

async function lookUp(page: Page, label: string, text: string): Promise<void> {
  await page.getByLabel(label).fill(text);
  await Promise.all([page.waitForEvent('load'), ui.button(page, 'Look up').click()]);
}

test('only the printed URL signs a browser in, and a new cluster has useful pages', async ({ newProfile }) => {
  const stranger = await (await newProfile(undefined, new URL(cluster.console_url).origin)).newPage();
  expect((await stranger.goto('/'))?.status()).toBe(401);
  await ui.shows(stranger, 'Open the link from your terminal');
  await inspect(stranger, 'signed-out');

  const page = await signIn(newProfile);
  expect([new URL(page.url()).search, await page.evaluate(() => document.cookie)]).toEqual(['', '']);
  // Another local server would get the cookies of its own paths.
  expect(await page.context().cookies('http://127.0.0.1:1/')).toEqual([]);
  await reloadUntil(page, 'each has a quorum');
  expect([await rows(page, 'Nodes').count(), await rows(page, 'Shards').count()]).toEqual([3, 4]);
  for (const name of PAGES.slice(1)) {
    await visit(page, name);
    await page.locator('.empty').first().waitFor();
    await inspect(page, `empty-${name.toLowerCase().replace(' ', '-')}`);
  }
});

test('a ticket and its account can be followed from the scan to the sign-out', async ({ newProfile }) => {
  const [page, phone] = [await signIn(newProfile), await newPhone('ann')];
  await link(phone, LAPTOP);
  const tablet = await link(phone, TABLET);
  const { qr, linked } = await offer({ ...DESKTOP_APP, name: HOSTILE });
  await visit(page, 'Tickets');
  await lookUp(page, 'text of the QR code', qr);
  await ui.shows(page, 'Waiting to be scanned');
  const request = await phone.scan(qr);
  await reloadUntil(page, 'Waiting for approval');
  expect(await ui.fact(page, 'Device').innerText()).toContain(HOSTILE_SHOWN);
  await inspect(page, 'ticket');

  await request.approve();
  const { id } = await linked;
  await phone.unlink(tablet.id);
  await ctl('account', 'ann', 'unlink', id, '--compromised');
  await ctl('account', 'ann', 'limit', '3');
  await page.getByRole('link', { name: 'ann', exact: true }).click();
  await ui.heading(page, 'Account ann');
  expect(await rows(page, 'Linked devices').count()).toBe(2);
  expect(await rows(page, 'Sign-outs').allInnerTexts()).toEqual([
    expect.stringMatching(/onerror.*was reported as compromised/s),
    expect.stringMatching(/Tablet.*Unlinked from the primary device.*Ann's phone/s),
  ]);
  expect(await page.locator('main img').count()).toBe(0);
  await lookUp(page, 'Session id', tablet.id);
  expect(await ui.fact(page, 'Reason').innerText()).toBe('USER_UNLINKED_FROM_PRIMARY');
  await inspect(page, 'account');
});

test('a bad rollout leads the health page, and shows as rolled back', async ({ newProfile }) => {
  const page = await signIn(newProfile);
  for (let round = 0; round < 6; round++) await traffic(LAPTOP, DESKTOP_APP, TABLET);
  const plan = join(cluster.nodes[0].dir, 'plan.toml');
  await writeFile(plan, BAD_PLAN);
  await ctl('rollout', 'start', plan);
  await traffic(LAPTOP, LAPTOP, LAPTOP, LAPTOP);
  await visit(page, 'Rollouts');
  await ui.shows(page, 'Candidate failure rate');
  await inspect(page, 'rollout-running');

  await eventually(async () => {
    await traffic(LAPTOP, LAPTOP, LAPTOP, LAPTOP);
    expect((await ctl('rollout', 'status')).rollouts[0].state).toBe('rolled_back');
  }, 120_000);
  await reloadUntil(page, 'Rolled back by the cluster');
  expect(await rows(page, 'Stages').last().innerText()).toContain('not reached');
  expect(await rows(page, 'History').last().innerText()).toMatch(/started\s+operator/);
  await inspect(page, 'rollout-rolled-back');

  await visit(page, 'Pairing health');
  await eventually(async () => {
    await page.reload();
    expect(await page.getByRole('region', { name: 'Summary' }).innerText()).toMatch(/policy 1.*since.*Next step/s);
  });
  expect(await rows(page, 'Groups').first().innerText()).toMatch(/policy 1 \(candidate\)\s+0%.*CLIENT_OUTDATED/s);
  expect(await page.getByRole('img', { name: 'Success over time' }).locator('.fault').count()).toBe(1);
  expect(await page.getByRole('table', { name: 'Timeline' }).innerText()).toMatch(/fault detected.*StartRollout/s);
  await inspect(page, 'health');
  await page.getByRole('link', { name: '15 min' }).click();
  await page.getByRole('link', { name: 'platform', exact: true }).click();
  await rows(page, 'Groups').getByRole('link', { name: 'desktop' }).click();
  await ui.shows(page, 'Platform: desktop');
  expect(await page.getByRole('table', { name: 'Steps' }).innerText()).not.toContain('CLIENT_OUTDATED');
  expect(new URL(page.url()).search).toBe('?window=900&by=platform&platform=desktop');
});

test('incidents are listed with who opened and closed them', async ({ newProfile }) => {
  const page = await signIn(newProfile);
  await ctl('incident', 'open', '--region', 'boston', '--message', 'Linking is slow in North America.');
  await ctl('incident', 'close', '--note', 'The provider repaired the link.');
  await ctl('incident', 'open', '--message', 'Some browsers cannot be linked. Your devices stay signed in.');
  await ctl('incident', 'update', '--message', 'A fix is on its way.');
  await visit(page, 'Incidents');
  await ui.shows(page, 'A fix is on its way.');
  await ui.shows(page, 'Some browsers cannot be linked.');
  expect(await rows(page, 'Closed incidents').innerText()).toMatch(/boston.*by operator.*by operator.*repaired/s);
  await inspect(page, 'incidents');

  const { file } = await ctl('incident', 'report', '--out', join(cluster.nodes[0].dir, 'report.html'));
  await page.goto('about:blank');
  await page.setContent(await readFile(file, 'utf8'));
  expect(await page.getByRole('table', { name: 'Timeline' }).innerText()).toMatch(
    /rolled back.*Incident 2 was opened.*A fix is on its way/s,
  );
  expect(await rows(page, 'Operator actions').first().innerText()).toContain('operator');
  await inspect(page, 'incident-report');
});

test('every page works with a dead node, and the overview names it', async ({ newProfile }) => {
  const [page, [dead]] = [await signIn(newProfile), cluster.nodes];
  process.kill(dead.pid, 'SIGKILL');
  await reloadUntil(page, `unreachable: ${dead.name}`);
  await reloadUntil(page, 'each has a quorum');
  expect(await rows(page, 'Nodes').first().innerText()).toMatch(new RegExp(`${dead.name}.*unreachable`, 's'));
  await ui.shows(page, 'Incident 2 is open in the whole cluster');
  await inspect(page, 'overview-dead-node');
  for (const path of ['health', 'rollouts', 'incidents', 'account?id=ann']) {
    await page.goto(new URL(path, page.url()).href);
    expect(await page.innerText('main')).not.toContain('Could not load');
    expect(await page.locator('section').count()).toBeGreaterThan(1);
  }
});
