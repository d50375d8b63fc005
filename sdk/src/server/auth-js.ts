// Ties a session of Auth.js to its login at Kindred's OpenID Connect provider. Auth.js has no back-channel logout, and
// extends its cookie without asking the provider.
import { invalid } from '../errors.js';
import { PROVIDER_TIMEOUT_MS } from './limits.js';

/** Options of {@link authJsHooks}. The defaults are the variables that Auth.js reads for the provider `kindred`. */
export interface AuthJsOptions {
  /** The provider's URL. The default is `AUTH_KINDRED_ISSUER`. */
  issuer?: string;
  /** The app's `client_id`. The default is `AUTH_KINDRED_ID`. */
  clientId?: string;
  /** The app's `client_secret`. The default is `AUTH_KINDRED_SECRET`. */
  clientSecret?: string;
}

/** Settings to spread into the configuration of Auth.js. If you have callbacks of your own, call these from them. */
export interface AuthJsHooks {
  /** With database sessions, Auth.js would never call `jwt`. */
  session: Record<'strategy', 'jwt'>;
  /** The callbacks of Auth.js. */
  callbacks: {
    /** Returns null, which ends the session, once the login has ended. */
    jwt<Token extends object>(this: void, params: Record<'token', Token>): Promise<Token | null>;
    /** Sets `user.id` to the token's `sub`. */
    session<Session extends object>(this: void, params: Record<'session', Session> & Record<'token', object>): Session;
  };
  /** The events of Auth.js. */
  events: {
    /** Ends the login at the provider, and so the Kindred session. */
    signOut(this: void, message: object): Promise<void>;
  };
}

/** Kept in the encrypted cookie. */
interface Login {
  refreshToken: string;
  idToken: string;
  /** 0 until the provider has confirmed the login. */
  endsAtMs: number;
}

interface Claims {
  sub?: string;
  kindred?: Login;
}

interface Account {
  provider: string;
  providerAccountId: string;
  refresh_token: string;
  id_token: string;
}

/**
 * Makes an unlink end the session of Auth.js, and a sign-out in Auth.js end the Kindred session. It applies to logins
 * through the provider with the id `kindred`, and needs no backend key.
 *
 * Each read of a session asks the provider. If that fails or takes over 5 s, the session is accepted until the end of
 * its lifetime. It ends if the Kindred session is suspended, or if the provider refuses the client's secret.
 */
export function authJsHooks(options: AuthJsOptions = {}): AuthJsHooks {
  return {
    session: { strategy: 'jwt' },
    callbacks: {
      async jwt(params) {
        const { account } = params as { account?: Account | null };
        const claims: Claims = account?.provider === 'kindred' ? firstClaims(account) : params.token;
        if (!claims.kindred) return params.token;
        const endsAtMs = (await askForEnd(options, claims.kindred)) ?? claims.kindred.endsAtMs;
        if (Date.now() >= endsAtMs) return null;
        return { ...params.token, ...claims, kindred: { ...claims.kindred, endsAtMs } };
      },
      session({ session, token }) {
        return { ...session, user: { ...(session as { user?: object }).user, id: (token as Claims).sub } };
      },
    },
    events: {
      async signOut({ token }: { token?: Claims | null }) {
        if (!token?.kindred) return;
        const response = await call(`${issuerOf(options)}/logout?id_token_hint=${token.kindred.idToken}`);
        await response.body?.cancel();
        if (response.status >= 400) throw new Error(`the provider answered a logout with status ${response.status}`);
      },
    },
  };
}

/** Without a database, the `sub` of Auth.js is random for each login. */
function firstClaims(account: Account): Claims {
  const kindred = { refreshToken: account.refresh_token, idToken: account.id_token, endsAtMs: 0 };
  return { sub: account.providerAccountId, kindred };
}

/** Introspects the refresh token (RFC 7662), which lasts as long as the login. Returns undefined in an outage. */
async function askForEnd(options: AuthJsOptions, login: Login): Promise<number | undefined> {
  const url = `${issuerOf(options)}/introspect`;
  const body = new URLSearchParams({
    client_id: setting(options.clientId, 'AUTH_KINDRED_ID'),
    client_secret: setting(options.clientSecret, 'AUTH_KINDRED_SECRET'),
    token: login.refreshToken,
    token_type_hint: 'refresh_token',
  });
  let isRefused = false;
  try {
    const response = await call(url, { method: 'POST', body });
    isRefused = response.status === 400 || response.status === 401;
    const text = await response.text();
    // A suspension has status 503, as an outage may.
    if (text.includes('"temporarily_unavailable"')) return 0;
    if (!response.ok) throw new Error(`status ${response.status}`);
    const { active, exp } = JSON.parse(text) as Record<string, unknown>;
    return active === true && typeof exp === 'number' ? exp * 1_000 : 0;
  } catch (error) {
    const advice = isRefused ? "check the client's id and secret" : 'unlinks have no effect until it answers';
    console.error(`kindred: cannot check a login at ${url} (${String(error)}); ${advice}`);
    return isRefused ? 0 : undefined;
  }
}

function call(url: string, init?: RequestInit): Promise<Response> {
  return fetch(url, {
    ...init,
    cache: 'no-store',
    redirect: 'manual',
    signal: AbortSignal.timeout(PROVIDER_TIMEOUT_MS),
  });
}

function issuerOf({ issuer }: AuthJsOptions): string {
  return setting(issuer, 'AUTH_KINDRED_ISSUER').replace(/\/$/, '');
}

/** Read at each use, because `next build` imports the configuration without its secrets. */
function setting(option: string | undefined, variable: string): string {
  const value = option ?? process.env[variable];
  if (!value) throw invalid(variable, "the value from the provider's configuration, or the option of authJsHooks");
  return value;
}
