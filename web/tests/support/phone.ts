// The SDK in Node as the phone, or as a companion. It costs much less than a page, and moves no history.

import { Kindred, memoryStorage } from '@kindred/sdk';
import { randomUUID } from 'node:crypto';
import type { Page } from 'playwright-core';
import { test as base } from './browser';
import { cluster } from './cluster';
import * as ui from './pages';

/** Adds the fixture `sdkPhone`, which has a new account. */
export const test = base.extend<{ sdkPhone: SdkPhone }>({
  // eslint-disable-next-line no-empty-pattern -- Vitest reads a fixture's dependencies from this pattern.
  sdkPhone: async ({}, use) => {
    const phone = await SdkPhone.register();
    await use(phone);
    await phone.client.close();
  },
});

class SdkPhone {
  private constructor(
    readonly client: Kindred,
    readonly account: string,
  ) {}

  static async register(): Promise<SdkPhone> {
    const client = await open("Ann's phone");
    const { account } = await client.register({ account: `ann-${randomUUID().slice(0, 8)}` });
    return new SdkPhone(client, account);
  }

  /** Links a page that shows a QR code, and returns its session. */
  async link(companion: Page): Promise<string> {
    const request = await this.client.scan(await ui.qrText(companion));
    const { id } = await request.approve();
    await ui.shows(companion, 'The device that approved this link sent no history.');
    return id;
  }

  /** Links a device that has no page, and returns its session. */
  async addDevice(name: string): Promise<string> {
    const device = await open(name);
    try {
      const qr = await new Promise<string>((onQr, reject) => device.link({ onQr }).catch(reject));
      const request = await this.client.scan(qr);
      return (await request.approve()).id;
    } finally {
      await device.close();
    }
  }
}

/** Has the phone page link a browser that has no page, and returns its session. */
export async function linkDevice(phone: Page, name: string): Promise<string> {
  const device = await open(name, 'web');
  try {
    const qr = await new Promise<string>((onQr, reject) => device.link({ onQr }).catch(reject));
    await ui.enter(phone, qr);
    const [{ id }] = await Promise.all([device.link(), ui.button(phone, 'Approve').click()]);
    await ui.heading(phone, 'Link a device');
    return id;
  } finally {
    await device.close();
  }
}

function open(name: string, platform?: string): Promise<Kindred> {
  return Kindred.open({ url: cluster.url, storage: memoryStorage(), device: { name, platform } });
}
