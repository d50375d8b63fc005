import type { FindAccount } from 'oidc-provider';
import { endUnlisted } from '../kindred/sync.js';
import { REFRESH_WAIT_MS } from '../limits.js';
import { warn } from '../log.js';
import type { Services } from '../services.js';
import type { Claims, Login } from '../store/logins.js';
import { tryLater } from './admission.js';
import { loadClaims } from './claims.js';

export function accountFinder(services: Services): FindAccount {
  const { logins } = services;
  return async (ctx, sub, token) => {
    // Only the authorization endpoint has no token, and it issues no claims.
    if (!token?.grantId) return { accountId: sub, claims: () => ({ sub }) };
    let login = await logins.findLive(token.grantId);
    if (login && ctx.oidc.route === 'token') {
      // A login that a client comes back to is refreshed, whether by a refresh token or by prompt=none.
      if (!(await logins.activate(login))) await refresh(services, login);
      login = await logins.findLive(login.id);
    }
    return login && { accountId: sub, claims: () => ({ ...login.claims, sub }) };
  };
}

/** Applies an unlink, a lock and new claims. A party that does not answer changes nothing. */
async function refresh(services: Services, login: Login): Promise<void> {
  const { config, kindred, logins } = services;
  const listed = await kindred.listSessions(login.account, { timeoutMs: REFRESH_WAIT_MS }).catch(() => undefined);
  if (listed?.locked) throw tryLater(503, 'the account is locked; keep the tokens and retry');
  const isListed = listed?.sessions.some(({ id }) => id === login.id);
  // The event may be late, as after a pause, and a new ID token could not be taken back.
  if (isListed === false) {
    await endUnlisted(services, login).catch((error: unknown) => {
      warn('the end of a session cannot be confirmed', error, { session: login.id });
      throw tryLater(503, 'the session cannot be checked; keep the tokens and retry');
    });
  }
  const name = isListed ? listed?.name : (login.claims.name as string | undefined);
  const claims = await loadClaims(config.claims, { ...login, name }, REFRESH_WAIT_MS).catch((error): Claims => {
    warn('the claims hook failed, so a refresh keeps the previous claims', error);
    return login.claims;
  });
  await (claims ? logins.setClaims(login.id, claims) : logins.end(login.id, 'denied'));
}
