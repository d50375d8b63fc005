// A shard's leader holds unscanned tickets only in its memory.
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { Deployment } from '../support/deployment.js';
import { newAccount, open, refusal } from '../support/devices.js';

test('a page gets a new code after the crash of the leader', { timeout: 120_000 }, async () => {
  const site = await Deployment.start();
  const { url } = await site.network();
  const phone = await open('phone', { url });
  await phone.register({ account: newAccount() });
  await site.text('shard', 'transfer-leader', '100', '--to', 'eu');
  // A new cluster logs its tickets, which then survive a crash, until each node's poll has found the recorded settings.
  await sleep(3_000);
  const codes: string[] = [];
  const linked = (await open('laptop', { url })).link({ onQr: (qr) => void codes.push(qr) });
  await expect.poll(() => codes.length, { timeout: 30_000 }).toBe(1);

  await site.kill('eu');
  await expect.poll(() => codes.length, { timeout: 30_000 }).toBe(2);
  const error = await refusal(phone.scan(codes[0]));
  expect(error).toMatchObject({ reason: 'TICKET_NOT_FOUND', message: expect.stringContaining('scan the code') });
  await (await phone.scan(codes[1])).approve();
  await linked;
});
