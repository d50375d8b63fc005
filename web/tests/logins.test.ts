// Joined and temporary sessions in the demo app.

import { expect } from 'vitest';
import { capture, review } from './support/browser';
import { backend } from './support/cluster';
import * as ui from './support/pages';
import { test } from './support/phone';

test('a browser that logs in and a shared computer are in one list', async ({ newProfile }) => {
  const { phone, account } = await ui.register(await newProfile());
  await backend('set-name', { account, name: 'Ann <b>Lee</b>' });
  const laptop = await ui.openCompanion(await newProfile(), 'Laptop');
  await ui.button(laptop, 'Log in instead').click();
  await laptop.getByLabel('Account name').fill(account);
  await review(laptop, 'login');
  await ui.confirm(laptop, 'Log in');
  await ui.shows(laptop, 'logged in without a phone');
  await ui.shows(laptop, 'Ann <b>Lee</b>');

  const library = await ui.openCompanion(await newProfile(), 'Library');
  await ui.scan(phone, library);
  await phone.getByLabel('Shared computer').check();
  await capture(phone, 'phone-shared');
  await ui.approve(phone, library);
  await ui.listsDevices(laptop, ["Ann's phone", 'Laptop', 'Library']);
  const list = await laptop.getByRole('list', { name: 'Your devices' }).innerText();
  expect(list).toMatch(/Laptop.*Logged in.*Library.*Linked.*Temporary, until/s);
  await capture(laptop, 'joined');

  await backend('revoke-access', { account, reason: 'password_changed', show_reason: true });
  expect(await ui.fact(laptop, 'Reason').innerText()).toBe('Password changed.');
  expect(await ui.fact(laptop, 'By').innerText()).toBe('The app');
  await capture(laptop, 'app-reason');
});

test('an expiry is not shown as a logout', async ({ newProfile, sdkPhone }) => {
  const library = await ui.openCompanion(await newProfile());
  await (await sdkPhone.client.scan(await ui.qrText(library))).approve({ lifetimeMs: 1_000 });
  expect(await ui.fact(library, 'Why').innerText()).toContain('its time is up');
  expect(await ui.fact(library, 'By').innerText()).toBe('The service');
  await capture(library, 'expired');
});
