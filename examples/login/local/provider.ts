// An OpenID Connect provider in place of Keycloak, Auth0, Firebase or Cognito. It knows nothing about Kindred.

import { generateKeyPairSync, randomBytes } from 'node:crypto';
import express, { type ErrorRequestHandler, type Express } from 'express';
import Provider, { errors } from 'oidc-provider';
import { FIRST_PASSWORD, users } from './users.js';

export const CLIENT_ID = 'phone-app';

export function createProvider(issuer: string, appUrl: string): Express {
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: CLIENT_ID,
        token_endpoint_auth_method: 'none',
        redirect_uris: [`${appUrl}/phone`],
        // Without `auth_time`, a token from an old session of the provider would pass as a new login.
        require_auth_time: true,
      },
    ],
    clientBasedCORS: (_context, origin) => origin === appUrl,
    jwks: { keys: [key] },
    cookies: { keys: [randomBytes(32).toString('hex')] },
    features: { devInteractions: { enabled: false }, rpInitiatedLogout: { enabled: false } },
    ttl: { AccessToken: 300, Grant: 3600, IdToken: 300, Interaction: 3600, Session: 3600 },
    claims: { openid: ['sub', 'name'] },
    findAccount: (_context, sub) => ({
      accountId: sub,
      claims: () => ({ sub, name: users.find((user) => user.sub === sub)?.name }),
    }),
    renderError: (context, { error, error_description }) => {
      context.type = 'text';
      context.body = `The login failed: ${error_description ?? error}. Start again at ${appUrl}/phone`;
    },
  });

  const app = express();
  app.get('/interaction/:id', (_request, response) => response.send(loginPage(appUrl)));
  app.post('/interaction/:id', express.urlencoded(), async (request, response) => {
    const { name, password } = (request.body ?? {}) as Record<string, unknown>;
    const user = users.find((user) => user.name === name && user.password === password);
    if (!user) return response.status(403).send(loginPage(appUrl, 'The user name or the password is wrong.'));
    // The app is the provider's own, so the user is not asked for consent.
    const grant = new provider.Grant({ accountId: user.sub, clientId: CLIENT_ID });
    grant.addOIDCScope('openid');
    const result = { login: { accountId: user.sub }, consent: { grantId: await grant.save() } };
    await provider.interactionFinished(request, response, result);
  });
  const restartExpiredLogin: ErrorRequestHandler = (error, _request, response, next) =>
    error instanceof errors.SessionNotFound ? response.redirect(`${appUrl}/phone`) : next(error);
  return app.use(restartExpiredLogin, provider.callback());
}

/** Contains no text from the user. */
function loginPage(appUrl: string, problem = ''): string {
  return `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Log in · Identity provider</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="${appUrl}/style.css">
<main>
  <h1>Identity provider</h1>
  <p role="alert">${problem}</p>
  <section>
    <p>The users are ${users.map((user) => user.name).join(', ')}.
      Their first password is <code>${FIRST_PASSWORD}</code>.</p>
    <form method="post">
      <label>User name <input name="name" autocomplete="username" autocapitalize="none" required autofocus></label>
      <label>Password <input name="password" type="password" autocomplete="current-password" required></label>
      <button>Continue</button>
    </form>
  </section>
</main>
</html>`;
}
