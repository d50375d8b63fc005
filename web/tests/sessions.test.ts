import type { BrowserContext, Page, Request } from 'playwright-core';
import { describe, expect } from 'vitest';
import { refusalHeaders } from '../../sdk/test/support/refusals';
import { capture, IS_FIREFOX, type NewProfile } from './support/browser';
import { ctl } from './support/cluster';
import { eventually } from './support/eventually';
import * as ui from './support/pages';
import { linkDevice, test } from './support/phone';
import { database, storedSession, storedToken } from './support/storage';

const DAY_MS = 86_400_000;
const JWT = /^eyJ[\w-]+\.[\w-]+\.[\w-]{86}$/;

async function linkedPair(newProfile: NewProfile, { sendsHistory = false } = {}) {
  const { phone, account } = await ui.register(await newProfile(), { sendsHistory });
  const companion = await ui.openCompanion(await newProfile(), 'Laptop');
  await ui.link(phone, companion);
  return { phone, account, companion };
}

async function leadingTab(page: Page): Promise<string | undefined> {
  const { held = [] } = await page.evaluate(() => navigator.locks.query());
  return held.find(({ name }) => /^kindred\/leader\/[^/]+$/.test(name ?? ''))?.clientId;
}

const keyOffered = (profile: BrowserContext) =>
  profile.waitForEvent('request', (request) => request.url().includes('/relay/offer-'));

/** Keeps a new companion without history from finishing its link, until the returned function is called. */
async function holdSkip(profile: BrowserContext): Promise<() => Promise<void>> {
  let release: () => void;
  const released = new Promise<void>((resolve) => (release = resolve));
  await profile.route(/SkipHandoff$/, (route) => released.then(() => route.continue()));
  return async () => release();
}

test('a tab that is busy for a few seconds keeps the lead', async ({ newProfile }) => {
  const profile = await newProfile();
  const [first, second] = [await ui.openCompanion(profile), await ui.openCompanion(profile)];
  const before = await leadingTab(second);
  expect(before).toBeDefined();
  await first.evaluate(() => {
    for (const endMs = performance.now() + 5_000; performance.now() < endMs;);
  });
  expect(await leadingTab(second)).toBe(before);
});

test('a write commits in the task that begins it, so a freeze cannot leave it open', async ({ newProfile }) => {
  const companion = await ui.openCompanion(await newProfile());
  const counts = await ui.countOpenTransactions(companion, 'kindred-companion');
  await ui.rename(companion, 'Laptop');
  const { writes, open } = await counts.jsonValue();
  expect(writes).toBeGreaterThan(0);
  expect(open).toBe(0);
});

test('the app reads and erases its history key without leaving a transaction open', async ({
  newProfile,
  sdkPhone,
}) => {
  const profile = await newProfile();
  const releaseSkip = await holdSkip(profile);
  const [companion] = await Promise.all([ui.openCompanion(profile), keyOffered(profile)]);
  await sdkPhone.link(companion);
  const counts = await ui.countOpenTransactions(companion, 'kindred-demo');
  await releaseSkip();
  await eventually(async () => expect((await counts.jsonValue()).writes).toBeGreaterThan(0));
  expect((await counts.jsonValue()).open).toBe(0);
});

describe.concurrent('sessions', () => {
  test(
    'a lost phone is replaced after the waiting period, unless a device objects',
    { tags: 'slow' },
    async ({ newProfile }) => {
      const { phone, account, companion } = await linkedPair(newProfile);
      const stayedSignedIn = await ui.watchSignedIn(companion);
      const newPhone = await ui.openTab(await newProfile(), '/phone');
      await ui.button(newPhone, 'Lost your phone? Recover an account').click();
      await newPhone.getByLabel('Account name').fill(account);
      await newPhone.getByLabel('Phone name').fill('New phone');
      await ui.button(newPhone, 'Start recovery').click();
      await ui.button(companion, 'Object').click();
      await ui.shows(newPhone, 'RECOVERY_OBJECTED');
      await ui.listsDevices(phone, ["Ann's phone", 'Laptop']);
      await capture(newPhone, 'phone-objected');

      await ui.button(newPhone, 'Start recovery').click();
      await ui.heading(newPhone, 'Recovery has started');
      await ui.shows(companion, 'New phone is asking to replace your phone.');
      await Promise.all([capture(newPhone, 'phone-recovering'), capture(companion, 'recovery')]);
      await ui.listsDevices(newPhone, ['Laptop', 'New phone']);
      await ui.listsDevices(companion, ['Laptop', 'New phone']);
      expect(await ui.fact(phone, 'Why').textContent()).toBe('The account moved to a new phone.');
      await capture(phone, 'phone-signed-out');
      await stayedSignedIn();
    },
  );

  test('the first browser stays signed in, without a reload, while two more link', async ({ newProfile }) => {
    const { phone, companion: first } = await linkedPair(newProfile, { sendsHistory: true });
    const stayedSignedIn = await ui.watchSignedIn(first);
    const second = await ui.openCompanion(await newProfile(), 'Desktop');
    await ui.link(phone, second);
    const third = await ui.openCompanion(await newProfile(), 'Tablet');
    await ui.link(phone, third);
    for (const page of [first, second, third]) {
      await ui.listsDevices(page, ["Ann's phone", 'Laptop', 'Desktop', 'Tablet']);
      await ui.hasHistory(page);
    }
    await stayedSignedIn();
  });

  test('a corrupt token is replaced without linking again', async ({ newProfile, sdkPhone }) => {
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    const session = await sdkPhone.link(companion);
    await eventually(async () => expect(await storedToken(companion)).toMatch(JWT));
    await (await database(companion)).evaluate((db) => db.put('token', new Uint8Array([1, 2, 3])));
    await companion.reload();
    await eventually(async () => expect(await storedToken(companion)).toMatch(JWT));
    // Only a watch with a working token can learn of this.
    await sdkPhone.addDevice('Tablet');
    await ui.listsDevices(companion, ["Ann's phone", 'Laptop', 'Tablet']);
    expect(await storedSession(companion)).toBe(session);
  });

  test('works with a phone whose clock is a day behind, and a browser a day ahead', async ({ newProfile }) => {
    const profiles = [await newProfile(), await newProfile()] as const;
    await profiles[0].clock.setSystemTime(Date.now() - DAY_MS);
    await profiles[1].clock.setSystemTime(Date.now() + DAY_MS);
    const { phone } = await ui.register(profiles[0], { sendsHistory: true });
    const companion = await ui.openCompanion(profiles[1], 'Laptop');
    const skewMs = (await companion.evaluate(() => Date.now())) - Date.now();
    expect(Math.round(skewMs / DAY_MS)).toBe(1);
    expect(await companion.getByRole('timer').innerText()).toMatch(/^(1:00|0:(?!00)\d\d)$/);
    await ui.link(phone, companion);
    await ui.hasHistory(companion);
    await companion.reload();
    await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
    await unlink(phone, 'Laptop');
    await ui.heading(companion, 'You were signed out');
  });

  test('an unlinked browser says why, when and by which device, and can link again', async ({ newProfile }) => {
    const { phone, companion } = await linkedPair(newProfile, { sendsHistory: true });
    await ui.hasHistory(companion);
    await unlink(phone, 'Laptop');
    await ui.heading(companion, 'You were signed out');
    await companion.reload();
    expect(await ui.fact(companion, 'Why').textContent()).toBe('This device was unlinked from your phone.');
    expect(await ui.fact(companion, 'By').textContent()).toBe("Ann's phone");
    const when = await ui.fact(companion, 'When').locator('time').getAttribute('datetime');
    expect(Math.abs(Date.parse(when ?? '') - Date.now())).toBeLessThan(DAY_MS / 24);
    await capture(companion, 'signed-out');

    await ui.button(companion, 'Link this browser again').click();
    await ui.link(phone, companion);
    await ui.hasHistory(companion);
    await ui.button(companion, 'Sign out').click();
    // Other tests make links fail on this cluster, so the dialog may warn first.
    const dialog = companion.getByRole('dialog');
    await dialog.getByRole('button', { name: /^Sign out/ }).click();
    expect(await ui.fact(companion, 'By').textContent()).toBe('This device');
    await ui.listsDevices(phone, ["Ann's phone"]);
  });

  test('two tabs share one connection, and survive the closing of the leading tab', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const profile = await newProfile();
    const watches = new Set<Request>();
    profile.on('request', (request) => /Watch(Account|Ticket)$/.test(request.url()) && watches.add(request));
    const leader = await ui.openCompanion(profile, 'Laptop');
    const follower = await ui.openCompanion(profile);
    expect(await ui.qrText(follower)).toBe(await ui.qrText(leader));
    await ui.link(phone, follower);
    for (const tab of [leader, follower]) {
      await ui.hasHistory(tab);
      await ui.listsDevices(tab, ["Ann's phone", 'Laptop']);
    }
    const tabs = new Set([...watches].map((request) => (request.frame().page() === leader ? 'leader' : 'follower')));
    expect([...tabs]).toEqual(['leader']);

    const stayedSignedIn = await ui.watchSignedIn(follower);
    await leader.close();
    await linkDevice(phone, 'Tablet');
    await ui.listsDevices(follower, ["Ann's phone", 'Laptop', 'Tablet']);
    await stayedSignedIn();
  });

  test.skipIf(IS_FIREFOX)(
    'a frozen tab keeps no other from learning of its sign-out',
    async ({ newProfile, sdkPhone }) => {
      const profile = await newProfile();
      const leader = await ui.openCompanion(profile, 'Laptop');
      const follower = await ui.openCompanion(profile);
      await sdkPhone.link(follower);
      for (const tab of [leader, follower]) await ui.listsDevices(tab, ["Ann's phone", 'Laptop']);
      const thaw = await ui.freeze(leader);
      await ctl('account', sdkPhone.account, 'unlink', await storedSession(follower));
      expect(await ui.fact(follower, 'By').textContent()).toMatch(/^An operator/);
      await thaw();
      expect(await ui.fact(leader, 'By').textContent()).toMatch(/^An operator/);
    },
  );

  test.skipIf(IS_FIREFOX)(
    'a tab frozen in a write blocks no other, and overwrites nothing',
    { tags: 'slow' },
    async ({ newProfile, sdkPhone }) => {
      const profile = await newProfile();
      const leader = await ui.openCompanion(profile, 'Laptop');
      const follower = await ui.openCompanion(profile);
      const first = await sdkPhone.link(follower);
      for (const tab of [leader, follower]) await ui.listsDevices(tab, ["Ann's phone", 'Laptop']);
      let tablet = '';
      const { running, thaw } = await ui.freezeFirstWriter([leader, follower], async () => {
        tablet = await sdkPhone.addDevice('Tablet');
      });
      await sdkPhone.client.unlink(first);
      await ui.button(running, 'Link this browser again').click();
      const session = await sdkPhone.link(running);
      await thaw();
      await sdkPhone.client.unlink(tablet);
      for (const tab of [leader, follower]) await ui.listsDevices(tab, ["Ann's phone", 'Laptop']);
      expect(await storedSession(leader)).toBe(session);
    },
  );

  test.skipIf(IS_FIREFOX)(
    "a tab frozen while it finishes one session's history does not block the next session's",
    { tags: 'slow' },
    async ({ newProfile, sdkPhone }) => {
      const profile = await newProfile();
      const releaseSkip = await holdSkip(profile);
      const [leader] = await Promise.all([ui.openCompanion(profile, 'Laptop'), keyOffered(profile)]);
      const follower = await ui.openCompanion(profile);
      const first = await sdkPhone.link(follower);
      for (const tab of [leader, follower]) await ui.listsDevices(tab, ["Ann's phone", 'Laptop']);
      const { running, thaw } = await ui.freezeFirstWriter([leader, follower], releaseSkip);
      await sdkPhone.client.unlink(first);
      await ui.button(running, 'Link this browser again').click();
      const session = await sdkPhone.link(running);
      await thaw();
      await sdkPhone.addDevice('Tablet');
      for (const tab of [leader, follower]) await ui.listsDevices(tab, ["Ann's phone", 'Laptop', 'Tablet']);
      expect(await storedSession(leader)).toBe(session);
    },
  );

  test('a browser that lost its storage replaces its own session', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile());
    const lost = await linkDevice(phone, 'Laptop');
    const again = await ui.openCompanion(await newProfile(), 'Laptop');
    await ui.scan(phone, again);
    await phone.getByLabel('A device with this name is already linked').selectOption(lost);
    await capture(phone, 'phone-replace');
    await ui.approve(phone, again);
    await ui.listsDevices(phone, ["Ann's phone", 'Laptop']);
    expect(await storedSession(again)).not.toBe(lost);
  });

  // Playwright keeps a page from freezing, so this sends only the browser's events.
  test('a tab that is told that it is frozen takes no lock and gives up the lead', async ({ newProfile, sdkPhone }) => {
    const profile = await newProfile();
    const [first, second] = [await ui.openCompanion(profile, 'Laptop'), await ui.openCompanion(profile)];
    const before = await leadingTab(second);
    await first.evaluate(() => document.dispatchEvent(new Event('freeze')));
    await eventually(async () => expect([before, undefined]).not.toContain(await leadingTab(second)));
    await sdkPhone.link(second);
    expect(await first.innerText('body')).not.toContain('Signed in as');
    const { pending = [] } = await second.evaluate(() => navigator.locks.query());
    expect(pending.filter(({ clientId, name }) => clientId === before && name?.startsWith('kindred/'))).toEqual([]);
    await first.evaluate(() => document.dispatchEvent(new Event('resume')));
    await ui.shows(first, 'Signed in as');
  });

  test('a new tab gets the session whose storage was evicted under another', async ({ newProfile, sdkPhone }) => {
    const profile = await newProfile();
    const companion = await ui.openCompanion(profile, 'Laptop');
    await sdkPhone.link(companion);
    const stayedSignedIn = await ui.watchSignedIn(companion);
    const db = await database(companion);
    await db.evaluate((db) => Promise.all([db.delete('device'), db.delete('token')]));
    await ui.listsDevices(await ui.openTab(profile, '/'), ["Ann's phone", 'Laptop']);
    await stayedSignedIn();
  });

  test('the stored device key cannot be exported', async ({ newProfile }) => {
    const db = await database(await ui.openCompanion(await newProfile()));
    const result = await db.evaluate(async (db) => {
      const { privateKey } = (await db.get('device')).key;
      const exported = await crypto.subtle.exportKey('pkcs8', privateKey).catch((error) => error.name);
      return { curve: privateKey.algorithm.namedCurve, extractable: privateKey.extractable, exported };
    });
    expect(result).toEqual({ curve: 'P-256', extractable: false, exported: 'InvalidAccessError' });
  });

  test("shows an operator's lock and unlink", async ({ newProfile, sdkPhone }) => {
    const { account } = sdkPhone;
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    await sdkPhone.link(companion);
    await ctl('account', account, 'lock');
    await ui.shows(companion, /An operator has locked this account/);
    await capture(companion, 'locked');
    await ctl('account', account, 'unlock');
    await ctl('account', account, 'unlink', await storedSession(companion));
    expect(await ui.fact(companion, 'By').textContent()).toMatch(/^An operator/);
  });

  test('a page that was set up for another cluster offers to start over', async ({ newProfile, sdkPhone }) => {
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    await sdkPhone.link(companion);
    // Leave the app first, or one of its writes could undo the edit.
    await companion.goto('/icon.svg');
    const db = await database(companion);
    await db.evaluate(async (db) => {
      await db.put('device', { ...(await db.get('device')), cluster: '00'.repeat(16) });
      await db.delete('token');
    });
    await companion.goto('/');
    await ui.heading(companion, 'This is a new cluster');
    await capture(companion, 'other-cluster');
    await ui.button(companion, 'Start over').click();
    await sdkPhone.link(companion);
  });
});

async function unlink(phone: Page, name: string): Promise<void> {
  await ui.button(phone, `Unlink ${name}`).click();
  await capture(phone, 'phone-unlink');
  await ui.confirm(phone, 'Unlink');
}

test('a recovery that is refused for now is not described as unanswered', async ({ newProfile }) => {
  const { account } = await ui.register(await newProfile());
  const newPhone = await ui.openTab(await newProfile(), '/phone');
  const headers = refusalHeaders('DISK_FULL', "the server's disk is full");
  await newPhone.route('**/CompleteRecovery', (route) => route.fulfill({ headers }));
  await ui.button(newPhone, 'Lost your phone? Recover an account').click();
  await newPhone.getByLabel('Account name').fill(account);
  await ui.button(newPhone, 'Start recovery').click();
  await ui.shows(newPhone, 'Reconnecting… There is no need to reload.');
});
