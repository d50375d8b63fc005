// Requests that carry the session's token and a DPoP proof: reads through the gateway, and the app's own API.
import type { DescMethod, MessageInitShape } from '@bufbuild/protobuf';
import type { Context } from '../context.js';
import { dpopProof } from '../crypto/dpop.js';
import { KindredError } from '../errors.js';
import type { Call } from '../rpc/gateway.js';
import { methodName } from '../rpc/grpc-web.js';
import type { Identity } from './identity.js';
import { savedNonce, saveNonce } from './kept-nonces.js';
import { isPolyfill, send } from './send.js';
import { applyTombstone } from './sign-out.js';
import type { Token, Tokens } from './tokens.js';

const UNAUTHORIZED = 401;
/** One for each of: the first nonce, a renewed token, and a nonce that changed meanwhile. */
const FETCH_RETRIES_MAX = 3;
const REDIRECTS_MAX = 20;
const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
const SAFE_METHODS = ['GET', 'HEAD'];

/** The headers of one request to your API. Get new ones for each request, also for a retry. */
export type AuthorizationHeaders = {
  /** `DPoP`, a space and the session's token. */
  Authorization: string;
  /** The proof (RFC 9449), which the device key has signed for this method and URL. */
  DPoP: string;
};

/** An app may call the gateway's methods itself. They have their own nonce, even on the app's origin. */
function isGatewayMethod(ctx: Context, url: URL): boolean {
  return url.href.startsWith(`${ctx.gateway.url}/kindred.`);
}

function dpopNonceFor(ctx: Context, url: URL): string | undefined {
  return isGatewayMethod(ctx, url) ? ctx.gateway.dpopNonce : (ctx.dpopNonces.get(url.origin) ?? savedNonce(url.origin));
}

export function keepDpopNonce(ctx: Context, url: URL, nonce: string | null | undefined): void {
  if (!nonce) return;
  if (isGatewayMethod(ctx, url)) {
    ctx.gateway.dpopNonce = nonce;
  } else {
    ctx.dpopNonces.set(url.origin, nonce);
    saveNonce(url.origin, nonce);
  }
}

export async function authorize(
  { ctx }: Identity,
  token: Token,
  method: string,
  url: URL,
  signal: AbortSignal,
  nonce = dpopNonceFor(ctx, url),
) {
  const nowMs = Date.now() - ctx.store.record.value.clockAheadMs;
  const proof = await dpopProof(token.key, { method, url, token: token.jwt, nonce, nowMs }, (bytes) =>
    ctx.sign(token.key, bytes, 'DPoP', signal),
  );
  return { Authorization: `DPoP ${token.jwt}`, DPoP: proof } satisfies AuthorizationHeaders;
}

/** A gateway call that has no device proof. */
export function readCall<M extends DescMethod>(
  me: Identity,
  tokens: Tokens,
  method: M,
  message: () => MessageInitShape<M['input']>,
): Call<M> {
  const { gateway } = me.ctx;
  const url = new URL(`${gateway.url}/${methodName(method)}`);
  let token: Token | undefined;
  let refusedProofs = 0;
  return {
    method,
    async prepare(signal) {
      token = undefined;
      token = await tokens.get(me, signal);
      return { message: message(), headers: await authorize(me, token, 'POST', url, signal) };
    },
    async repair({ reason, metadata, tombstone }, signal) {
      if (reason === 'SIGNED_OUT') await applyTombstone(me.ctx, tombstone);
      // A proxy's CORS rules may hide the header, and a refusal to start yet has the nonce only here.
      if (metadata.dpop_nonce) gateway.dpopNonce = metadata.dpop_nonce;
      if (reason === 'NONCE_STALE') return Boolean(metadata.dpop_nonce);
      if (reason !== 'PROOF_INVALID' || !token) return false;
      // A new token cannot cure a refused proof. One new proof can, if a proxy has sent the first twice.
      if (metadata.credential === 'dpop') return ++refusedProofs === 1;
      // Renewal also corrects the clock and picks up a rotated key.
      return (await tokens.replace(me, token, 'gateway', signal)) !== undefined;
    },
  };
}

/**
 * Follows redirects with a new proof for each URL of the same origin. Nothing is sent again that may have been
 * executed. The default deadline applies only to obtaining a token.
 */
export async function authorizedFetch(me: Identity, tokens: Tokens, request: Request, signal: AbortSignal | undefined) {
  const { origin } = new URL(request.url);
  // A browser hides redirects from scripts, and follows them with the first URL's proof.
  const canSee = typeof location === 'undefined' && request.redirect === 'follow';
  let next = canSee ? new Request(request, { redirect: 'manual' }) : request;
  for (let redirects = 0; redirects <= REDIRECTS_MAX; redirects++) {
    const isOwn = new URL(next.url).origin === origin;
    if (!isOwn) for (const name of ['authorization', 'cookie', 'dpop']) next.headers.delete(name);
    const response = isOwn
      ? await fetchOne(me, tokens, next, signal)
      : await send(me.ctx.fetch, next, { redirect: 'follow', signal });
    const target = redirectTarget(next, response, canSee);
    if (!target) return redirects ? Object.defineProperty(response, 'redirected', { value: true }) : response;
    await response.body?.cancel();
    next = await redirected(next, response.status, target);
  }
  throw new TypeError(`${request.url} redirects more than ${REDIRECTS_MAX} times`);
}

function redirectTarget({ method, url }: Request, response: Response, canSee: boolean): URL | undefined {
  const location = canSee && REDIRECT_STATUSES.includes(response.status) && response.headers.get('location');
  if (location) return new URL(location, url);
  // Only for these methods is it known which one the browser has used at the last URL.
  const isRefused = response.redirected && response.status === UNAUTHORIZED && SAFE_METHODS.includes(method);
  return isRefused && new URL(response.url).origin === new URL(url).origin ? new URL(response.url) : undefined;
}

/** The next request, by the rules of the Fetch standard. */
async function redirected(request: Request, status: number, target: URL): Promise<Request> {
  const becomesGet = status === 303 ? request.method !== 'HEAD' : status <= 302 && request.method === 'POST';
  const { method, credentials, mode, cache, redirect } = request;
  const headers = new Headers([...request.headers].filter(([name]) => !(becomesGet && name.startsWith('content-'))));
  const body = becomesGet || !request.body ? undefined : await request.arrayBuffer();
  return new Request(target, {
    method: becomesGet ? 'GET' : method,
    headers,
    body,
    credentials,
    mode,
    cache,
    redirect,
  });
}

/** Sends a request with the token and a proof. After a 401, repeats it with the server's nonce or a renewed token. */
async function fetchOne(
  me: Identity,
  tokens: Tokens,
  request: Request,
  signal: AbortSignal | undefined,
): Promise<Response> {
  const url = new URL(request.url);
  let isRenewed = false;
  for (let retries = 0; ; retries++) {
    // A rotation during the last attempt has deleted the key of that attempt's token.
    const token = await me.ctx.run({ signal }, (signal) => tokens.get(me, signal));
    const attempt = request.clone();
    const sentNonce = dpopNonceFor(me.ctx, url);
    const headers = await me.ctx.run({ signal }, (signal) => authorize(me, token, request.method, url, signal));
    for (const [name, value] of Object.entries(headers)) attempt.headers.set(name, value);
    const response = await send(me.ctx.fetch, attempt, { signal });
    const nonce = response.headers.get('dpop-nonce');
    // The first URL may have executed the request, and the refusal may be another server's.
    if (response.redirected) return response;
    keepDpopNonce(me.ctx, url, nonce);
    if (response.status !== UNAUTHORIZED || retries === FETCH_RETRIES_MAX) return response;

    const challenge = response.headers.get('www-authenticate');
    const isSafe = SAFE_METHODS.includes(request.method);
    // CORS may hide the challenge. Every response has a new nonce, so only the lack of one proves a refusal.
    const mayLackNonce = isSafe ? nonce !== sentNonce : !sentNonce;
    const needsNonce = nonce && (challenge ? challenge.includes('use_dpop_nonce') : mayLackNonce);
    if (!needsNonce) {
      if (isRenewed) return response;
      isRenewed = true;
      try {
        const renewed = await me.ctx.run({ signal }, (signal) => tokens.replace(me, token, 'app', signal));
        if (!renewed || !(isSafe || isVerifiersRefusal(response))) return response;
      } catch (error) {
        if (error instanceof KindredError && (error.retryable || error.reason === 'UNREACHABLE')) return response;
        await response.body?.cancel();
        throw error;
      }
    }
    await response.body?.cancel();
  }
}

/** Whether the request has not reached its route. A route can answer 401 too, as for a wrong password. */
function isVerifiersRefusal(response: Response): boolean {
  const challenge = response.headers.get('www-authenticate') ?? '';
  // React Native hides a redirect to the same URL. The GET that follows it has a proof for the wrong method.
  return challenge.includes('invalid_token') || (challenge.includes('invalid_dpop_proof') && !isPolyfill(response));
}
