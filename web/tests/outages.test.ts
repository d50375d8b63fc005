import { afterAll, beforeEach, expect } from 'vitest';
import { capture, test } from './support/browser';
import { ctl, killAll, kill, leaderOf, restartStopped } from './support/cluster';
import { eventually } from './support/eventually';
import * as ui from './support/pages';
import { failRegion } from './support/region';

beforeEach(restartStopped);
afterAll(killAll);

test('pairing finishes although the leader is killed in the middle of it', async ({ newProfile }) => {
  const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
  const companion = await ui.openCompanion(await newProfile(), 'Laptop');
  // The QR payload names the region that stores the ticket.
  const region = new URL(await ui.qrText(companion)).searchParams.get('g') ?? '';
  await ui.scan(phone, companion);
  await ui.heading(companion, 'Approve on your phone');

  kill(await leaderOf(region));
  await ui.approve(phone, companion);
  await ui.hasHistory(companion);
  await ui.listsDevices(phone, ["Ann's phone", 'Laptop']);
  await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
});

test('a browser stays signed in while all nodes are down', async ({ newProfile }) => {
  const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
  const companion = await ui.openCompanion(await newProfile(), 'Laptop');
  await ui.link(phone, companion);
  await ui.hasHistory(companion);
  const loading = await ui.openCompanion(await newProfile(), 'Tablet');
  await ui.hangUploads(phone, 0);
  await ui.link(phone, loading);
  await ui.shows(loading, '0 of 12 chats');
  const stayedSignedIn = await ui.watchSignedIn(companion);

  killAll();
  await ui.shows(companion, /You are still signed in/);
  await ui.shows(phone, /You are still signed in/);
  await capture(companion, 'reconnecting');
  await capture(phone, 'phone-reconnecting');
  await ui.shows(loading, 'Waiting for the server');
  await capture(loading, 'stalled-server');
  const newcomer = await ui.openTab(await newProfile(), '/');
  await ui.shows(newcomer, 'It is the service, not you');
  await capture(newcomer, 'diagnosis-server');
  await ui.button(loading, 'Skip history').click();
  // The page shows the choice once it is stored.
  await ui.shows(loading, 'You skipped the history.');
  await loading.reload();
  await ui.shows(loading, 'You skipped the history.');
  await ui.shows(loading, /You are still signed in/);

  restartStopped();
  await eventually(async () => expect(await companion.getByText('Reconnecting').count()).toBe(0));
  await ui.shows(phone, 'History skipped');
  await ui.listsDevices(loading, ["Ann's phone", 'Laptop', 'Tablet']);
  await capture(loading, 'skipped');
  await ui.button(phone, 'Unlink Tablet').click();
  await ui.confirm(phone, 'Unlink');
  await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
  await stayedSignedIn();
});

// Last, because it changes the cluster's nodes.
test('"This wasn\'t me" suspends a device while its region is down', { tags: 'slow' }, async ({ newProfile }) => {
  const { phone, account } = await ui.register(await newProfile());
  const stranger = await ui.openCompanion(await newProfile(), 'Stranger');
  await ui.link(phone, stranger);
  await ui.button(phone, "This wasn't me").waitFor();
  await failRegion((await ctl('account', account, 'show')).home_region);
  await ui.button(phone, "This wasn't me").click();
  await ui.shows(phone, 'Stranger will be unlinked when an outage is over');
  await capture(phone, 'new-device-suspended');
  // A suspension can be lifted, so the question returns while the device is in the list.
  await ui.button(await ui.openTab(phone.context(), '/phone'), "This wasn't me").waitFor();

  restartStopped();
  await ui.shows(phone, 'Stranger is no longer linked.');
  await ui.shows(stranger, 'This device was unlinked from your phone.');
});
