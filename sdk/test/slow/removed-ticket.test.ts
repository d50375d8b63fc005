// The cluster keeps an expired ticket for a minute, and no setting shortens that.
import { expect, test } from 'vitest';
import { memoryStorage } from '../../src/index.js';
import { newPhone, offer, open } from '../support/devices.js';
import { usePolicy } from '../support/policy.js';
import { Proxy } from '../support/servers.js';

test('a ticket that expired and was removed while its device was away', { timeout: 240_000 }, async () => {
  await usePolicy('qr_ticket_ttl = "5s"');
  const [proxy, storage, phone] = [await Proxy.start(), memoryStorage(), await newPhone()];
  let isWatched = false;
  const send: typeof fetch = (url, init) =>
    fetch(url, init).finally(() => (isWatched ||= String(url).endsWith('/WatchTicket')));
  const offline = await open('offline', { url: proxy.url, fetch: send });
  const closed = await open('closed', { storage });
  const left = await offer(closed);
  await closed.close();
  const watched = await offer(offline);
  await expect.poll(() => isWatched).toBe(true);
  proxy.goDown();
  const { ticket, expiresAt } = offline.state.pairing!;
  await expect.poll(() => Date.now()).toBeGreaterThan(expiresAt! + 5_000);
  const scan = () =>
    phone.scan(watched.qr).then(
      () => ticket,
      (error) => error.reason,
    );
  await expect.poll(scan, { timeout: 180_000, interval: 3_000 }).toBe('TICKET_NOT_FOUND');

  proxy.comeBack();
  await expect(watched.outcome).rejects.toMatchObject({ reason: 'TICKET_EXPIRED' });
  expect((await offer(await open('reopened', { storage }))).qr).not.toBe(left.qr);
});
