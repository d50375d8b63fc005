import { describe, expect } from 'vitest';
import { decryptChunk, deriveHistoryKey, encryptChunk, generateAgreementKey, utf8 } from '../src/history/crypto';
import { SAMPLE_CHUNKS, parseChat } from '../src/history/sample';
import { capture, test } from './support/browser';
import * as ui from './support/pages';

describe.concurrent('history', () => {
  test('waits for a closed phone page, and finishes when it is reopened', async ({ newProfile }) => {
    const profile = await newProfile();
    const { phone } = await ui.register(profile, { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile());
    await ui.hangUploads(phone, 5);
    await ui.link(phone, companion);
    await ui.shows(companion, /^[1-5] of 12 chats$/);
    await capture(companion, 'loading');
    await capture(phone, 'phone-sending');
    await phone.close();

    await ui.shows(companion, 'Waiting for your phone');
    await capture(companion, 'stalled');
    await companion.reload();
    await ui.shows(companion, 'Waiting for your phone');
    const reopened = await ui.openTab(profile, '/phone');
    await ui.hasHistory(companion);
    await ui.shows(reopened, 'History sent');
    const titles = companion.getByRole('list', { name: 'Chats' }).locator('strong');
    expect(await titles.allTextContents()).toEqual(SAMPLE_CHUNKS.map((chunk) => parseChat(chunk).title));
  });

  test('another tab takes over from a frozen one', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const profile = await newProfile();
    const first = await ui.openCompanion(profile);
    await first.route('**/dev/relay/chunk-*', () => {});
    await ui.link(phone, first);
    await ui.shows(first, '0 of 12 chats');
    await first.evaluate(() => document.dispatchEvent(new Event('freeze')));
    await ui.hasHistory(await ui.openTab(profile, '/'));
  });

  test('the phone sends no plaintext, and the relay holds none', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile());
    const bodies: Buffer[] = [];
    const chunks = new Set<string>();
    phone.on('request', (request) => {
      bodies.push(request.postDataBuffer() ?? Buffer.alloc(0));
      if (request.method() === 'PUT') chunks.add(request.url());
    });
    await ui.link(phone, companion);
    await ui.hasHistory(companion);

    expect(chunks.size).toBe(SAMPLE_CHUNKS.length);
    for (const url of chunks) {
      const response = await fetch(url);
      expect(response.status).toBe(200);
      bodies.push(Buffer.from(await response.arrayBuffer()));
    }
    const texts = SAMPLE_CHUNKS.map(parseChat).flatMap((chat) => chat.messages.map((message) => message.text));
    expect(texts.filter((text) => Buffer.concat(bodies).includes(text))).toEqual([]);
  });

  test('a chunk that the relay changed ends the transfer, but not the session', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    await companion.route('**/dev/relay/chunk-*-2', async (route) => {
      await route.fulfill({ response: await route.fetch({ url: route.request().url().replace(/2$/, '1') }) });
    });
    await ui.link(phone, companion);
    await ui.shows(companion, 'chat 3 was damaged or changed on the way');
    await ui.shows(companion, 'Stay signed in: this browser is linked');
    await ui.shows(phone, 'History could not be sent');
    await ui.listsDevices(companion, ["Ann's phone", 'Laptop']);
    await capture(companion, 'failed');
  });

  test('a phone that returns after the transfer failed does not start again', async ({ newProfile }) => {
    const profile = await newProfile();
    const { phone } = await ui.register(profile, { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile());
    await companion.route('**/dev/relay/chunk-*', async (route) => {
      await phone.close();
      await route.fulfill({ status: 204 });
    });
    await ui.scan(phone, companion);
    await ui.button(phone, 'Approve').click();
    await ui.shows(companion, 'chat 1 is no longer in the relay');
    await ui.shows(await ui.openTab(profile, '/phone'), 'History could not be sent');
  });

  test('the phone does not encrypt to a key that the scanned device has not signed', async ({ newProfile }) => {
    const { phone } = await ui.register(await newProfile(), { sendsHistory: true });
    const companion = await ui.openCompanion(await newProfile());
    const { publicKey } = await generateAgreementKey();
    await phone.route('**/dev/relay/offer-*', async (route) => {
      const response = await route.fetch();
      const body = await response.body();
      if (response.status() === 200) body.set(publicKey);
      await route.fulfill({ response, body });
    });
    await ui.link(phone, companion);
    await ui.shows(phone, /offered no valid encryption key/);
    await ui.shows(companion, 'The device that approved this link sent no history.');
  });

  test('a chunk decrypts only unchanged, for its ticket and in its position', async () => {
    const [phone, companion] = [await generateAgreementKey(), await generateAgreementKey()];
    const position = { index: 1, count: 3 };
    const sender = await deriveHistoryKey(phone.privateKey, companion.publicKey, 'a');
    const chunk = await encryptChunk(sender, position, utf8('hello'));
    const key = await deriveHistoryKey(companion.privateKey, phone.publicKey, 'a');
    expect(await decryptChunk(key, position, chunk)).toEqual(utf8('hello'));

    const otherTicket = await deriveHistoryKey(companion.privateKey, phone.publicKey, 'b');
    await expect(decryptChunk(otherTicket, position, chunk)).rejects.toThrow();
    await expect(decryptChunk(key, { index: 2, count: 3 }, chunk)).rejects.toThrow();
    await expect(decryptChunk(key, { index: 1, count: 2 }, chunk)).rejects.toThrow();
    for (const [index, byte] of chunk.entries()) {
      await expect(decryptChunk(key, position, chunk.with(index, byte ^ 1))).rejects.toThrow();
    }
  });
});
