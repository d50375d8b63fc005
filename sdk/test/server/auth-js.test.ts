// The answers that a healthy provider does not give. examples/recipes tests the hooks with Auth.js and a real one.
import { createServer } from 'node:http';
import { expect, onTestFinished, test, vi } from 'vitest';
import { authJsHooks } from '../../src/server/index.js';
import { DAY_MS, serve } from './support.js';

test.each([
  [503, '', DAY_MS, true],
  [503, '', -1, false],
  [503, '{"error":"temporarily_unavailable"}', DAY_MS, false],
  [429, '', DAY_MS, true],
  [200, '<h1>Maintenance</h1>', DAY_MS, true],
  [200, '{"active":false}', DAY_MS, false],
  [401, '{"error":"invalid_client"}', DAY_MS, false],
])('status %i with %j, and %i ms left, keeps the session: %s', async (status, body, leftMs, isKept) => {
  const log = vi.spyOn(console, 'error').mockReturnValue();
  onTestFinished(() => log.mockRestore());
  const issuer = await serve(createServer((_, response) => response.writeHead(status).end(body)));
  const { jwt } = authJsHooks({ issuer, clientId: 'app', clientSecret: 'secret' }).callbacks;
  const token = { kindred: { refreshToken: 'r', idToken: 'i', endsAtMs: Date.now() + leftMs } };
  expect(await jwt({ token })).toEqual(isKept ? token : null);
});

test('other logins pass unchanged, and a missing setting is named', async () => {
  const { callbacks, events } = authJsHooks();
  const login = (provider: string) => ({ token: { sub: '1' }, account: { provider } });
  expect(await callbacks.jwt(login('github'))).toEqual({ sub: '1' });
  await events.signOut(login('github'));
  await expect(callbacks.jwt(login('kindred'))).rejects.toThrow('AUTH_KINDRED_ISSUER');
});
