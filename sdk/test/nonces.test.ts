import { expect, test } from 'vitest';
import { Account } from '../src/gen/kindred/account/v1/account_pb.js';
import { Pairing } from '../src/gen/kindred/pairing/v1/pairing_pb.js';
import { Nonces } from '../src/gen/kindred/session/v1/nonces_pb.js';
import { link, newPhone, offer, open } from './support/devices.js';
import { Proxy, startServer } from './support/servers.js';

const { openTicket, watchTicket, scanTicket, approveTicket } = Pairing.method;

function counts(proxy: Proxy): number[] {
  const methods = [Account.method.register, openTicket, watchTicket, scanTicket, approveTicket];
  return methods.map((method) => proxy.requests(method).length);
}

function subjects(proxy: Proxy) {
  return proxy.requests(Nonces.method.getNonce).map(({ subject }) => subject.case);
}

test('each call of a pairing is signed once', async () => {
  const proxy = await Proxy.start();
  await link(await newPhone({ url: proxy.url }), await open('laptop', { url: proxy.url }));
  expect(counts(proxy)).toEqual([1, 1, 1, 1, 1]);
  // A companion whose first token came late may already be fetching its account's nonce.
  expect(subjects(proxy).slice(0, 2)).toEqual(['account', 'deviceKey']);
  expect(subjects(proxy)).not.toContain('ticket');
});

test('a QR code without a nonce costs an unsigned call, and one with a wrong nonce a second signature', async () => {
  for (const [nonce, scans, fetches] of [
    ['', 1, 1],
    [`&n=${'A'.repeat(32)}`, 2, 0],
  ] as const) {
    const proxy = await Proxy.start();
    const phone = await newPhone({ url: proxy.url });
    const { qr, outcome } = await offer(await open('laptop'));
    await (await phone.scan(qr.replace(/&n=[\w-]+/, nonce))).approve();
    await outcome;
    expect(proxy.requests(scanTicket)).toHaveLength(scans);
    expect(subjects(proxy).filter((subject) => subject === 'ticket')).toHaveLength(fetches);
  }
});

test('without GetNonce a device signs twice, and does not keep asking', async () => {
  const allowed = 'Account,Pairing,Session';
  const proxy = await Proxy.start(await startServer('gateway', '--open-registration', '--allow-method', allowed));
  const [phone, laptop] = [await newPhone(), await open('laptop', { url: proxy.url })];
  await link(phone, laptop);
  await laptop.signOut();
  expect(counts(proxy)).toEqual([0, 2, 1, 0, 0]);
  expect(subjects(proxy)).toEqual(['deviceKey']);
});
