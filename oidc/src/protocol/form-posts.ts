// The library accepts a POST at /authorize and /logout only with SameSite=None cookies, so these become GET requests.
import { errors, type KoaContextWithOIDC } from 'oidc-provider';
import { FORM_BYTES_MAX } from '../limits.js';

export async function acceptFormPosts(ctx: KoaContextWithOIDC, next: () => Promise<unknown>): Promise<unknown> {
  if (ctx.method !== 'POST' || !['/authorize', '/logout'].includes(ctx.path)) return next();
  let form = '';
  for await (const chunk of ctx.req.setEncoding('utf8')) if (form.length <= FORM_BYTES_MAX) form += chunk;
  if (form.length > FORM_BYTES_MAX) throw new errors.InvalidRequest(`the form exceeds ${FORM_BYTES_MAX} bytes`);
  const parameters = new URLSearchParams(`${ctx.querystring}&${form}`);
  ctx.querystring = parameters.toString();
  // Such a logout needs no cookies, and may come from a server that follows no redirects.
  if (ctx.path === '/logout' && parameters.get('id_token_hint')) {
    ctx.method = 'GET';
    return next();
  }
  // A browser leaves the cookies out of another site's POST, and sends them after the redirect.
  ctx.status = 303;
  ctx.redirect(`.${ctx.url}`);
}
