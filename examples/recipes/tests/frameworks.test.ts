import { expect, test } from 'vitest';
import { greeting, newPage, newPhone, scan, urls } from './support/devices';

test.each(['next', 'hono', 'fastify'] as const)('%s admits a device until it signs out', async (name) => {
  const url = `${urls[name]}/api/me`;
  const phone = await newPhone();
  const { account, id } = phone.state.session!;
  await expect.poll(async () => (await phone.fetch(url)).json()).toMatchObject({ account, id });
  expect((await phone.fetch(url)).headers.has('dpop-nonce')).toBe(true);
  expect((await fetch(url)).status).toBe(401);

  const headers = await phone.authorize('GET', url);
  const answer = async () => (await fetch(url, { headers })).json();
  expect([await answer(), await answer()]).toMatchObject([{ id }, { reason: 'DPOP_REPLAYED' }]);
  await phone.signOut();
  await expect.poll(answer).toMatchObject({ verdict: 'SIGNED_OUT' });
});

test.each(['hono', 'fastify'] as const)('%s lets a page of another origin read a refusal', async (name) => {
  const page = await newPage();
  await page.goto(`${urls.next}/api/auth/signin`);
  const answer = await page.evaluate(async (url) => {
    const { status, headers } = await fetch(url, { headers: { authorization: 'DPoP x', dpop: 'x' } });
    return [status, headers.has('dpop-nonce')];
  }, `${urls[name]}/api/me`);
  expect(answer).toEqual([401, true]);
});

test.each(['hono', 'fastify'] as const)('%s accepts only genuine webhooks', async (name) => {
  await newPhone();
  const latest = async () => (await fetch(`${urls.upstream}/delivery`)).json();
  await expect.poll(latest).not.toBeNull();
  const delivery = await latest();
  const status = async (body: string) => (await fetch(`${urls[name]}/webhook`, { ...delivery, body })).status;
  expect([await status(delivery.body), await status(`${delivery.body} `), await status('')]).toEqual([204, 400, 400]);
});

test('a page that Next.js renders on the server links, survives a reload and notices an unlink', async () => {
  const phone = await newPhone();
  const page = await newPage();
  await page.goto(urls.next);
  const { id } = await scan(page, phone);
  await page.reload();
  await greeting(page, phone).waitFor();
  await phone.unlink(id);
  await page.locator('kindred-link').waitFor();
});
