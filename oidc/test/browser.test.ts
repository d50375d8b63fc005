import { readFileSync } from 'node:fs';
import { request as forward } from 'node:http';
import { createServer } from 'node:https';
import { join } from 'node:path';
import express from 'express';
import { auth } from 'express-openid-connect';
import * as oidc from 'openid-client';
import { expect, test } from 'vitest';
import {
  accountOf,
  click,
  companionIds,
  companions,
  discover,
  endpoint,
  listen,
  Login,
  newPage,
  newPhone,
  PHONE_SCREEN,
  run,
  scanAndApprove,
  serve,
  shows,
  startProvider,
  temporaryDirectory,
  TV,
  WIKI,
} from './support/index.js';

const WINDOWS = 'Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36';

/** An app on express-openid-connect, with its own provider. */
async function startWiki(config: object = {}) {
  const app = express();
  const url = await serve(app);
  const uris = {
    redirect_uris: [`${url}/callback`],
    post_logout_redirect_uris: [url],
    backchannel_logout_uri: `${url}/backchannel-logout`,
  };
  const provider = await startProvider({ clients: [{ ...WIKI, ...uris }], ...config });
  const logouts = new Map();
  const store = {
    get: async (key: string) => logouts.get(key),
    set: async (key: string, value: unknown) => void logouts.set(key, value),
    destroy: async (key: string) => void logouts.delete(key),
  };
  app.use(
    auth({
      issuerBaseURL: provider.issuer,
      baseURL: url,
      clientID: WIKI.client_id,
      clientSecret: WIKI.client_secret,
      secret: 'the-secret-of-the-cookies',
      authorizationParams: { response_type: 'code' },
      authRequired: false,
      idpLogout: true,
      httpTimeout: 60_000,
      backchannelLogout: { store },
    }),
  );
  app.get('/', (request, response) => void response.send(`Hello, ${request.oidc.user?.email ?? 'stranger'}`));
  return { url, provider };
}

test("an unlink ends one browser's cookie, and after a logout the next visit needs a scan", async () => {
  const [{ url, provider }, phone, page, other] = await Promise.all([
    startWiki(),
    newPhone(),
    newPage({ userAgent: WINDOWS }),
    newPage(),
  ]);
  await page.goto(`${url}/login`);
  await shows(page, 'This code changes', 'desktop');
  await page.reload();
  const finishes: number[] = [];
  page.on('response', (response) => response.url().endsWith('/finish') && finishes.push(response.status()));
  const { id, name, request } = await scanAndApprove(page, phone);
  expect(name).toBe('Wiki in Chrome on Windows');
  expect(request.context?.origin).toBe(provider.issuer);
  await shows(page, accountOf(phone));
  expect(finishes).not.toContain(401);
  await page.goto(provider.issuer);
  expect(await page.evaluate('Object.keys(sessionStorage)')).toEqual([`kindred/dpop-nonce/${provider.issuer}`]);
  await other.goto(`${url}/login`);
  await scanAndApprove(other, phone);
  await shows(other, accountOf(phone));

  await phone.unlink(id);
  await expect.poll(async () => (await page.request.get(url)).text()).toBe('Hello, stranger');
  await other.reload();
  await shows(other, accountOf(phone));
  await other.goto(`${url}/logout`, { waitUntil: 'commit' });
  await shows(other, 'Hello, stranger');
  await expect.poll(() => companions(phone)).toEqual([]);
  await other.goto(`${url}/login`);
  await shows(other, 'Scan with your phone');
});

test('a phone logs in with a typed code, and asks for a lifetime', async () => {
  const [{ url }, phone, page] = await Promise.all([startWiki(), newPhone(), newPage(PHONE_SCREEN)]);
  await page.goto(`${url}/login`);
  await click(page, 'Type a code instead');
  const code = await page.getByLabel('Code to type').innerText();
  await shows(page, code, 'typed');
  const request = await phone.scan(code);
  expect(request.lifetimeMs).toBe(86_400_000);
  await page.reload();
  await shows(page, request.number!, 'number');
  await shows(page, 'Start again');
  await request.approve();
  await shows(page, `Hello, ${accountOf(phone)}`);
});

test('the device grant needs no scope, warns of relayed codes, and its device can be unlinked', async () => {
  const clients = [{ ...TV, client_name: 'Films <b>& "more"' }];
  const [{ issuer }, phone, page] = await Promise.all([startProvider({ clients }), newPhone(), newPage(PHONE_SCREEN)]);
  const tv = await discover(issuer, TV);
  const begin = async () => ({ ...(await oidc.initiateDeviceAuthorization(tv, {})), interval: 0.2 });
  const relayed = await begin();
  await page.goto(relayed.verification_uri_complete!, { waitUntil: 'commit' });
  await shows(page, 'Did someone send you this code', 'device-confirm');
  await shows(page, 'Log in to Films <b>& "more" on another device?');
  await page.setExtraHTTPHeaders({ 'x-forwarded-for': '192.0.2.1' });
  await page.goto(relayed.verification_uri_complete!, { waitUntil: 'commit' });
  await shows(page, 'It is unknown whether the device', 'device-unknown-network');
  await page.setExtraHTTPHeaders({});
  await click(page, 'Cancel');
  await shows(page, 'was not logged in', 'device-cancelled');
  await expect(oidc.pollDeviceAuthorizationGrant(tv, relayed)).rejects.toMatchObject({ error: 'access_denied' });

  const own = await begin();
  await page.goto(own.verification_uri);
  await page.getByLabel('Code').fill('"><i>');
  await click(page, 'Continue');
  await shows(page, 'That code is wrong', 'device-input');
  await page.getByLabel('Code').fill(own.user_code.toLowerCase());
  await click(page, 'Continue');
  await click(page, 'My device shows this code');
  await shows(page, 'This code changes', 'device-scan');
  const [tokens, { name }] = await Promise.all([
    oidc.pollDeviceAuthorizationGrant(tv, own),
    scanAndApprove(page, phone),
  ]);
  expect(name).toBe('Films <b>& "more" on another device, by code');
  await shows(page, 'The device is logged in', 'device-done');
  const login = new Login(tv, tokens);
  await login.expectLive();
  expect(await companionIds(phone)).toEqual([login.id]);
  await phone.unlink(login.id);
  await login.expectEnded();
});

test('behind a TLS proxy that strips a prefix, the pages log in, log out and explain failures', async () => {
  const pem = join(temporaryDirectory(), 'tls.pem');
  const { stdout: cert } = await run('openssl', [
    ...'req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout'.split(' '),
    pem,
  ]);
  const proxy = createServer({ cert, key: readFileSync(pem) }, (request, response) => {
    if (!request.url!.startsWith('/sso/')) return void response.end('The app');
    const target = {
      host: '127.0.0.1',
      port: provider.port,
      method: request.method,
      path: request.url!.slice('/sso'.length),
      headers: { ...request.headers, host: 'upstream' },
    };
    const upstream = forward(target, (reply) => reply.pipe(response.writeHead(reply.statusCode!, reply.headers)));
    request.pipe(upstream.on('error', () => response.destroy()));
  });
  const origin = `https://localhost:${(await listen(proxy)).port}`;
  const issuer = `${origin}/sso`;
  let answer: [number, unknown?] = [200, { deny: true }];
  const claims = { hook_url: await endpoint(() => answer), hook_secret: 'the-secret-of-the-hook' };
  const [provider, phone, page] = await Promise.all([
    startProvider({
      issuer,
      trusted_proxies: [],
      claims,
      clients: [{ ...WIKI, redirect_uris: [`${origin}/callback`] }],
    }),
    newPhone(),
    newPage({ ...PHONE_SCREEN, ignoreHTTPSErrors: true }),
  ]);
  const authorize = (path = '/callback') =>
    page.goto(`${issuer}/authorize?client_id=wiki&response_type=code&scope=openid&redirect_uri=${origin}${path}`);
  expect((await authorize('/wrong'))!.headers()['content-security-policy']).toContain("frame-ancestors 'none'");
  await shows(page, 'redirect_uri did not match', 'error');

  await authorize();
  const loginPage = page.url();
  await shows(page, 'Is the app on this phone?', 'login');
  await scanAndApprove(page, phone);
  await shows(page, 'This account may not use this app', 'denied');
  await expect.poll(() => companions(phone)).toEqual([]);
  await click(page, 'Cancel the login');
  await page.waitForURL(/callback\?error=access_denied/);
  await page.goto(loginPage);
  await shows(page, 'no longer open', 'expired');

  answer = [500];
  await authorize();
  await scanAndApprove(page, phone);
  await shows(page, 'Your profile cannot be loaded', 'retry');
  answer = [200, {}];
  await click(page, 'Try again');
  await page.waitForURL(/callback\?code=/);
  for (const cookie of await page.context().cookies()) {
    expect(cookie).toMatchObject({ secure: true, httpOnly: true, path: expect.stringMatching(/^\/sso/) });
  }
  await page.goto(`${issuer}/logout`);
  await shows(page, 'logged out of Wiki', 'logout');
  await click(page, 'Log out');
  await shows(page, 'You are logged out', 'logged-out');
  await page.goto(`${issuer}/logout`);
  await shows(page, 'There is no login to end', 'no-login');
  await expect.poll(() => companions(phone)).toEqual([]);
});
