import * as oidc from 'openid-client';
import { expect, test } from 'vitest';
import { FORM_BYTES_MAX, GUESSES_MAX, ROTATION_GRACE_MS } from '../src/limits.js';
import {
  accountOf,
  backChannel,
  backend,
  companionIds,
  companions,
  discover,
  endpoint,
  logIn,
  newPhone,
  SPA,
  sql,
  startProvider,
  TV,
  Visitor,
  WIKI,
} from './support/index.js';

test('each login is its own session, and only its own client can renew it silently', async () => {
  const { issuer } = await startProvider({ clients: [WIKI, SPA] });
  const [wiki, spa, phone] = await Promise.all([discover(issuer), discover(issuer, SPA), newPhone()]);
  const visitor = new Visitor();
  const silently = async (app: oidc.Configuration, who = visitor) =>
    who.redeem(app, await who.authorize(app, { prompt: 'none' }));
  const first = await logIn(wiki, phone, visitor);
  const claims = { sub: accountOf(phone), email: accountOf(phone), email_verified: true };
  expect(first.claims).toMatchObject({ ...claims, auth_time: expect.any(Number) });
  expect(await first.userinfo()).toMatchObject(claims);
  expect(await companions(phone)).toMatchObject([{ id: first.id, name: 'Wiki in Node', platform: 'oidc' }]);
  expect((await silently(wiki)).claims).toMatchObject({ sid: first.id, auth_time: first.claims.auth_time });
  await expect(silently(spa)).rejects.toMatchObject({ error: 'login_required' });
  await expect(silently(wiki, new Visitor())).rejects.toMatchObject({ error: 'login_required' });

  const other = await logIn(spa, await newPhone(), visitor);
  await first.expectLive();
  const second = await logIn(wiki, phone, visitor);
  await first.expectEnded();
  await expect.poll(() => companionIds(phone)).toEqual([second.id]);
  await phone.unlink(second.id);
  await second.expectEnded();
  await expect(silently(wiki)).rejects.toMatchObject({ error: 'login_required' });
  await other.expectLive();
});

test('a logout, a revocation and a reused token end the Kindred session, and bad requests end nothing', async () => {
  const { issuer, directory } = await startProvider({ clients: [WIKI, SPA] });
  const [wiki, spa, phone] = await Promise.all([discover(issuer), discover(issuer, SPA), newPhone()]);
  const visitor = new Visitor();
  const asked = await logIn(wiki, phone, visitor);
  const rotated = await logIn(spa, phone, visitor);
  const hinted = await logIn(wiki, phone);
  const revoked = await logIn(wiki, phone);

  const damaged = oidc.buildEndSessionUrl(wiki, { id_token_hint: asked.tokens.id_token!.slice(0, -8) });
  expect((await visitor.fetch(damaged)).status).toBe(400);
  await oidc.tokenRevocation(spa, asked.tokens.refresh_token!);
  await visitor.submit(await visitor.read(hinted.logoutUrl), { logout: 'yes' });
  await hinted.expectEnded();
  const question = await visitor.read(oidc.buildEndSessionUrl(wiki));
  expect((await visitor.submit(question, { logout: 'yes', xsrf: 'wrong' })).status).toBe(400);
  await asked.expectLive();
  await visitor.submit(question, { logout: 'yes' });
  await asked.expectEnded();

  await oidc.tokenRevocation(wiki, revoked.tokens.access_token);
  await revoked.expectEnded();
  const used = rotated.tokens.refresh_token!;
  await rotated.expectLive();
  await oidc.refreshTokenGrant(spa, used);
  sql({ directory }, `UPDATE oidc_records SET consumed_at = consumed_at - ${ROTATION_GRACE_MS}`);
  expect(await oidc.tokenIntrospection(wiki, rotated.tokens.access_token)).toMatchObject({ active: true });
  await expect(oidc.refreshTokenGrant(spa, used)).rejects.toMatchObject({ error: 'invalid_grant' });
  await rotated.expectEnded();
  expect(await oidc.tokenIntrospection(wiki, rotated.tokens.access_token)).toEqual({ active: false });
  await expect.poll(() => companions(phone)).toEqual([]);
});

test('a login and a logout can start with a POST', async () => {
  const { issuer } = await startProvider({ clients: [WIKI] });
  const wiki = await discover(issuer);
  const visitor = new Visitor();
  const login = await logIn(wiki, await newPhone(), visitor);
  const post = ({ pathname, searchParams: body }: URL) =>
    fetch(issuer + pathname, { method: 'POST', body, redirect: 'manual' });
  const silent = oidc.buildAuthorizationUrl(wiki, { prompt: 'none', state: 'a&b é' });
  const redirect = new URL((await post(silent)).headers.get('location')!, silent);
  const callback = await visitor.redirectOf(redirect);
  await oidc.authorizationCodeGrant(wiki, callback, { expectedState: 'a&b é' });
  expect((await post(oidc.buildEndSessionUrl(wiki, { state: 'x'.repeat(FORM_BYTES_MAX) }))).status).toBe(400);
  expect((await post(login.logoutUrl)).status).toBe(200);
  await login.expectEnded();
});

test('an approval serves one login of the app that it named', async () => {
  const { issuer } = await startProvider({ clients: [WIKI, SPA] });
  const [wiki, spa, phone] = await Promise.all([discover(issuer), discover(issuer, SPA), newPhone()]);
  const visitor = new Visitor();
  const page = await visitor.authorize(wiki, {
    prompt: 'login consent select_account',
    max_age: '0',
    scope: 'openid offline_access unknown',
  });
  const device = await visitor.link(page, phone);
  const refusalAt = async (app: oidc.Configuration) =>
    (await visitor.finish(await visitor.authorize(app), device)).error_description;
  expect((await visitor.fetch(`${page}/finish`, { method: 'POST' })).status).toBe(401);
  expect((await new Visitor().fetch(page)).status).toBe(400);
  // The page's URL shows this cookie's value, but not its signature.
  const cookie = `kindred_oidc_login=${page.pathname.split('/').at(-1)}`;
  expect((await fetch(page, { headers: { cookie } })).status).toBe(400);
  await expect.poll(() => refusalAt(spa)).toContain('not approved for this app');
  const reply = await visitor.finish(page, device);
  expect(await visitor.finish(page, device)).toEqual(reply);
  expect(await refusalAt(wiki)).toContain('already been used');
  const login = await visitor.redeem(wiki, await visitor.redirectOf(reply.location));
  expect(login.claims.email).toBeUndefined();
});

test('a lock pauses refreshes, a deletion ends the login, and a reused id gets another sub', async () => {
  const logouts = await backChannel();
  const client = { ...WIKI, backchannel_logout_uri: logouts.url, backchannel_logout_session_required: false };
  const wiki = await discover((await startProvider({ clients: [client] })).issuer);
  const change = { account: 'auth0|64f1', reason: 'test' };
  const login = await logIn(wiki, await newPhone(change.account));
  expect(login.claims.email).toBeUndefined();
  await backend().lock(change);
  await expect.poll(() => login.refresh().catch((error) => error.cause.status)).toBe(503);
  await backend().unlock(change);
  await login.expectLive();
  await backend().deleteAccount(change);
  await expect.poll(() => logouts.accepted).toContain('auth0|64f1');
  await login.expectEnded();
  expect((await logIn(wiki, await newPhone(change.account))).claims.sub).toMatch(/^auth0\|64f1#\d+$/);
});

test('the hook supplies claims and can deny, and its failure signs nobody out', async () => {
  const secret = 'the-secret-of-the-hook';
  let answer: [number, unknown?] = [200, { email: 'ann@work.example', groups: ['staff'] }];
  const requests: unknown[] = [];
  const url = await endpoint((body, { headers }) => {
    requests.push(JSON.parse(body));
    return headers.authorization === `Bearer ${secret}` ? answer : [401];
  });
  const claims = { email: 'account', email_verified: true, hook_url: url, hook_secret: secret };
  const provider = await startProvider({ clients: [WIKI], claims });
  const phone = await newPhone();
  const login = await logIn(await discover(provider.issuer), phone);
  expect(requests[0]).toEqual({ account: accountOf(phone), sub: accountOf(phone), generation: 0, client_id: 'wiki' });
  expect(login.claims.email_verified).toBeUndefined();
  for (answer of [[403], [200, { sub: 'bob' }], [200, { name: 'x'.repeat(20_000) }]] as (typeof answer)[]) {
    expect(await login.refresh()).toMatchObject({ email: 'ann@work.example', groups: ['staff'] });
  }
  await expect.poll(provider.log).toContain('the claims hook failed');
  answer = [200, { groups: [] }];
  await expect.poll(() => login.refresh()).toMatchObject({ groups: [] });
  answer = [200, { deny: true, reason: 'an unknown key' }];
  await expect.poll(() => login.refresh().catch(({ error }) => error)).toBe('invalid_grant');
  await expect.poll(() => companions(phone)).toEqual([]);
});

test('anonymous requests are limited by address and in total', async () => {
  const limits = { pending: GUESSES_MAX + 2, pending_per_address: 2 };
  const { issuer } = await startProvider({ clients: [WIKI, TV], limits, trusted_proxies: ['127.0.0.1'] });
  const wiki = await discover(issuer);
  const login = await logIn(wiki, await newPhone());
  const refusal = async (address: string) =>
    (await new Visitor(address).authorize(wiki)).searchParams.get('error_description');
  for (const address of ['2001:db8::1', '2001:db8::2']) expect(await refusal(address)).toBeNull();
  expect(await refusal('192.0.2.200, 2001:db8::3')).toContain('from your network');
  for (let host = 2; host < limits.pending; host++) expect(await refusal(`192.0.2.${host}`)).toBeNull();
  expect(await refusal('192.0.2.100')).toContain('too many logins are in progress');
  await login.expectLive();

  const tv = await discover(issuer, TV);
  await expect(
    oidc.initiateDeviceAuthorization(tv, { scope: 'openid', login_hint: 'x'.repeat(20_000) }),
  ).rejects.toMatchObject({ error: 'invalid_request' });
  const { user_code: code } = await oidc.initiateDeviceAuthorization(tv, { scope: 'openid' });
  const enter = async (visitor: Visitor, code: string) =>
    (await visitor.submit(await visitor.read(`${issuer}/device`), { user_code: code })).text();
  const visitor = new Visitor('192.0.2.1');
  for (let guess = 0; guess < GUESSES_MAX; guess++) expect(await enter(visitor, 'AAAA')).toContain('code is wrong');
  expect(await enter(visitor, code)).toContain('Too many wrong codes');
  expect(await enter(new Visitor('192.0.2.2'), code)).toContain('different network');
  expect(await enter(new Visitor(), code)).not.toContain('different network');
});
