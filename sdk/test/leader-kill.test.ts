import { expect, test } from 'vitest';
import { bytes, cluster, names, offer, open, pair } from './support/devices.js';

test('a pairing survives the death of the node that serves it, and yields one session', async () => {
  const { phone, laptop } = await pair();
  const { qr, outcome } = await offer(await open('tablet'));
  const request = await phone.scan(qr);
  // The gateway calls the first node, so the ticket and the account are in its region, whose shard it leads.
  process.kill(cluster.nodes[0].pid, 'SIGKILL');
  const { id } = await request.approve({ envelope: bytes('hello'), timeoutMs: 90_000 });
  expect(await outcome).toMatchObject({ id, envelope: bytes('hello') });
  await expect.poll(() => names(laptop)).toEqual(['phone', 'laptop', 'tablet']);
});
