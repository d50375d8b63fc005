// The login page. The browser links itself, so that the owner sees its network, and then proves the session with DPoP.
import { randomBytes } from 'node:crypto';
import type { Session } from '@kindred/sdk/server';
import { errors, type Interaction, type KoaContextWithOIDC, type Provider } from 'oidc-provider';
import { type ClientConfig, findClient } from '../config.js';
import { clientOf, describeProvider, deviceNameOf, lifetimeOf } from '../kindred/device.js';
import { trackSession } from '../kindred/tracking.js';
import { CALL_TIMEOUT_MS, SECOND_MS } from '../limits.js';
import { info, warn } from '../log.js';
import { loginPage } from '../pages/pages.js';
import type { Services } from '../services.js';
import type { Login } from '../store/logins.js';
import { recallLogin, rememberLogin } from './browser-logins.js';
import { loadClaims, subjectOf } from './claims.js';
import { tryLater } from './refusals.js';

interface Attempt {
  interaction: Interaction;
  client: ClientConfig;
  deviceName: string;
  lifetimeMs: number;
}

export class Interactions {
  constructor(
    private readonly services: Services,
    private readonly provider: Provider,
  ) {}

  async handle(ctx: KoaContextWithOIDC, next: () => Promise<unknown>): Promise<unknown> {
    switch (`${ctx.method} ${ctx.path.replace(/^\/interaction\/[\w-]+/, 'interaction')}`) {
      case 'GET interaction':
        return this.#show(ctx, await this.#load(ctx));
      case 'POST interaction/finish':
        return this.#finish(ctx, await this.#load(ctx));
      case 'POST interaction/cancel': {
        const result = { error: 'access_denied', error_description: 'the login was cancelled' };
        ctx.status = 303;
        return ctx.redirect(await this.provider.interactionResult(ctx.req, ctx.res, result));
      }
      default:
        return next();
    }
  }

  async #load(ctx: KoaContextWithOIDC): Promise<Attempt> {
    const interaction = await this.provider.interactionDetails(ctx.req, ctx.res);
    const client = findClient(this.services.config, interaction.params.client_id);
    // The proof covers the path, and thereby the interaction.
    if (!client || ctx.path.split('/')[2] !== interaction.uid) throw new errors.SessionNotFound('unknown interaction');
    const isDeviceGrant = interaction.deviceCode !== undefined;
    return {
      interaction,
      client,
      deviceName: deviceNameOf(client, isDeviceGrant),
      lifetimeMs: lifetimeOf(client, isDeviceGrant),
    };
  }

  async #show(ctx: KoaContextWithOIDC, { interaction, client, deviceName, lifetimeMs }: Attempt): Promise<void> {
    if (interaction.result) return ctx.redirect(interaction.returnTo);
    const { config, kindred } = this.services;
    const challenge = await kindred.fetch(() => new Response())(new Request(ctx.href));
    ctx.body = loginPage(client.client_name, {
      uid: interaction.uid,
      gateway: config.kindred.gateway_url,
      device: { name: deviceName, ...describeProvider(config, client) },
      isDeviceGrant: interaction.deviceCode !== undefined,
      lifetimeMs,
      remainingMs: interaction.exp * SECOND_MS - Date.now(),
      nonce: challenge.headers.get('dpop-nonce'),
    });
  }

  /** Safe to repeat, at any instance. */
  async #finish(ctx: KoaContextWithOIDC, attempt: Attempt): Promise<void> {
    const check = this.services.kindred.fetch(async (_, session) => {
      const login = await this.#claim(attempt, session);
      if (!attempt.interaction.deviceCode) await this.#replacePrevious(ctx, attempt, login);
      return Response.json({ location: await this.#grant(ctx, attempt, login) });
    });
    const headers = { authorization: ctx.get('authorization'), dpop: ctx.get('dpop') };
    const response = await check(new Request(ctx.href, { method: 'POST', headers }));
    ctx.status = response.status;
    ctx.set(Object.fromEntries(response.headers));
    ctx.body = await response.text();
  }

  async #claim({ interaction, client, deviceName, lifetimeMs }: Attempt, { id, account }: Session): Promise<Login> {
    const { config, kindred, logins } = this.services;
    const listed = await kindred.listSessions(account, { timeoutMs: CALL_TIMEOUT_MS }).catch((error: unknown) => {
      warn('a new login cannot be checked at Kindred', error);
      throw tryLater(503, 'the approval cannot be checked right now');
    });
    const session = listed.sessions.find((session) => session.id === id);
    if (!session || clientOf(config, session) !== client || !session.name.startsWith(deviceName)) {
      throw new errors.AccessDenied('this session was not approved for this app');
    }
    if (listed.locked) throw new errors.AccessDenied('the account is locked; contact support');
    const user = { id, account, generation: listed.generation ?? 0, clientId: client.client_id };
    const claims = await loadClaims(config.claims, { ...user, name: listed.name }, CALL_TIMEOUT_MS).catch((error) => {
      warn('the claims hook failed', error);
      throw tryLater(503, 'your profile cannot be loaded right now');
    });
    if (!claims) throw new errors.AccessDenied('this account may not use this app; ask its administrator for access');
    if (!claims.email && String(interaction.params.scope).split(' ').includes('email')) {
      warn('a client asked for an email address, and the login has none', 'set claims.email or claims.hook_url');
    }
    const createdAt = Date.now();
    const linkedAt = session.linkedAtMs;
    // The session's lifetime began at the approval, which may be long before the page presents it.
    const expiresAt = Math.min(createdAt, linkedAt) + Math.min(session.lifetimeMs ?? Infinity, lifetimeMs);
    if (expiresAt <= createdAt) throw new errors.AccessDenied('the lifetime of this approval has ended');
    const details = {
      interaction: interaction.uid,
      cookieSecret: randomBytes(16).toString('hex'),
      linkedAt,
      createdAt,
      expiresAt,
    };
    await trackSession(this.services, { ...session, ...user });
    await logins.claim({ ...user, ...details, claims }, Math.min(expiresAt, createdAt + config.limits.login_timeout));
    const login = await logins.findLive(id);
    if (login?.interaction !== interaction.uid) throw new errors.AccessDenied('this approval has already been used');
    info('login approved', { session: id, client: login.clientId });
    return login;
  }

  /**
   * Many apps log out without telling the provider, and each such login would keep a companion slot. A public client
   * may hold several logins at once, and a logout token without `sid` would also end the new one.
   */
  async #replacePrevious(ctx: KoaContextWithOIDC, { interaction, client }: Attempt, login: Login): Promise<void> {
    const redirectUri = interaction.params.redirect_uri;
    const previous = await recallLogin(this.services, ctx, login.clientId, redirectUri);
    const isReplaceable = !client.public && client.backchannel_logout_session_required;
    if (isReplaceable && previous?.account === login.account && previous.id !== login.id) {
      await this.services.logins.end(previous.id, 'replaced');
    }
    rememberLogin(this.services, ctx, login, redirectUri);
  }

  /** The approval on the phone names the app, and so is the consent. */
  async #grant(ctx: KoaContextWithOIDC, { interaction }: Attempt, login: Login): Promise<string> {
    const accountId = subjectOf(login);
    const grant = new this.provider.Grant({ accountId, clientId: login.clientId });
    grant.jti = login.id;
    grant.exp = Math.floor(login.expiresAt / SECOND_MS);
    grant.addOIDCScope(interaction.params.scope as string);
    const result = {
      login: { accountId, ts: Math.floor(login.createdAt / SECOND_MS) },
      consent: { grantId: await grant.save() },
      select_account: {},
    };
    return this.provider.interactionResult(ctx.req, ctx.res, result);
  }
}
