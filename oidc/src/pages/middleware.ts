// Serves the assets, and gives every page its style and security headers.
import { hash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import type { KoaContextWithOIDC } from 'oidc-provider';
import { type Config, pathPrefix } from '../config.js';
import { withStyle } from './html.js';
import { homePage } from './pages.js';

/** The path is relative to the bundle. */
function loadAsset(name: string) {
  const body = readFileSync(new URL(`assets/${name}`, import.meta.url));
  return { name, body, gzipped: gzipSync(body), etag: `W/"${hash('sha256', body, 'base64url')}"` };
}

function sendAsset(ctx: KoaContextWithOIDC, { name, body, gzipped, etag }: ReturnType<typeof loadAsset>): void {
  ctx.set({ 'cache-control': 'no-cache', vary: 'accept-encoding', etag });
  ctx.type = name;
  ctx.body = body;
  if (ctx.fresh) ctx.status = 304;
  else if (ctx.acceptsEncodings('gzip')) {
    ctx.set('content-encoding', 'gzip');
    ctx.body = gzipped;
  }
}

export function pageMiddleware(config: Config) {
  const assets = ['login.js', 'style.css'].map(loadAsset);
  // There is no form-action, because browsers would apply it to the app's own redirects after a login or logout.
  const policy = [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    'img-src data:',
    `connect-src 'self' ${new URL(config.kindred.gateway_url).origin}`,
    "base-uri 'none'",
    "frame-ancestors 'none'",
  ];
  const headers = {
    'content-security-policy': policy.join('; '),
    'cache-control': 'no-store',
    'referrer-policy': 'strict-origin',
    'x-content-type-options': 'nosniff',
  };
  return async (ctx: KoaContextWithOIDC, next: () => Promise<unknown>): Promise<void> => {
    ctx.set(headers);
    const asset = assets.find(({ name }) => ctx.path === `/assets/${name}`);
    if (asset) return sendAsset(ctx, asset);
    if (ctx.path === '/') ctx.body = homePage();
    else await next();
    if (typeof ctx.body === 'string' && ctx.response.is('html')) ctx.body = withStyle(ctx.body, pathPrefix(config));
  };
}
