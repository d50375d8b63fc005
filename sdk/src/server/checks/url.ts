// Comparison of a proof's `htu` with the request's URL, after the normalization of RFC 3986 §6.2.2 and §6.2.3. The
// global `URL` would also accept user information and backslashes, and would not normalize escapes.

const ORIGIN = /^(https?):\/\/(\[[0-9a-f:.]+\]|[\w\-.~!$&'()*+,;=]+)(?::(\d*))?(?=[/?#]|$)/i;
const PORT_MAX = 65_535;

function splitOrigin(url: string): { origin: string; rest: string } | undefined {
  const [matched, scheme, host, digits] = ORIGIN.exec(url) ?? [];
  if (!matched || !scheme || Number(digits) > PORT_MAX) return undefined;
  const isDefault = !digits || Number(digits) === (scheme.toLowerCase() === 'https' ? 443 : 80);
  const origin = `${scheme}://${host}${isDefault ? '' : `:${Number(digits)}`}`.toLowerCase();
  return { origin, rest: url.slice(matched.length) };
}

/** Normalizes an origin with an optional path prefix, to a form without a final slash. */
export function parsePublicUrl(text: string): string | undefined {
  return /[?#]/.test(text) ? undefined : normalizeUrl(text.trim())?.replace(/\/$/, '');
}

export function normalizeUrl(url: string): string | undefined {
  const parts = splitOrigin(url);
  return parts && parts.origin + normalizePath(parts.rest);
}

/** Plain concatenation would let a `Host` with `/` or `?` hide the real path. A bad host leaves only the target. */
export function requestUrl(scheme: string, host: string, target: string): string {
  if (!target.startsWith('/')) return '';
  const parts = splitOrigin(`${scheme}://${host}`);
  return parts?.rest === '' ? parts.origin + target : target;
}

/** The normalized URLs that a proof for `requested` may name. Any `publicUrls` replace the origin of `requested`. */
export function expectedUrls(requested: string, publicUrls: readonly string[]): string[] {
  const own = splitOrigin(requested);
  const rest = requested.startsWith('/') ? requested : own?.rest;
  if (rest === undefined) return [];
  const path = normalizePath(rest);
  if (publicUrls.length === 0) return own ? [own.origin + path] : [];
  return publicUrls.flatMap((url) => {
    const { origin, rest: prefix } = splitOrigin(url)!;
    // A proxy may keep the prefix or remove it, and then turns the bare prefix into `/`.
    if (prefix && path === '/') return [url + path, url];
    return prefix && `${path}/`.startsWith(`${prefix}/`) ? [origin + path, url + path] : [url + path];
  });
}

/** Removes the query, the fragment and dot segments. */
function normalizePath(rest: string): string {
  const path = normalizeEscapes(rest.replace(/[?#].*/s, ''));
  const kept: string[] = [];
  for (const segment of path.split('/').slice(1)) {
    if (segment === '..') kept.pop();
    else if (segment !== '.') kept.push(segment);
  }
  if (path.endsWith('/.') || path.endsWith('/..')) kept.push('');
  return `/${kept.join('/')}`;
}

/** Gives each byte one spelling, because proxies decode escapes such as `%40`. Only `%2F` and `/` stay distinct. */
function normalizeEscapes(path: string): string {
  const bytes = Buffer.from(path).toString('latin1');
  return bytes.replace(/%([0-9a-fA-F]{2})|[^\w\-.~/:@!$&'()*+,;=]/g, (unit, digits?: string) => {
    const byte = digits ? parseInt(digits, 16) : unit.charCodeAt(0);
    const character = String.fromCharCode(byte);
    return /[\w\-.~:@!$&'()*+,;=]/.test(character) ? character : `%${byte.toString(16).toUpperCase().padStart(2, '0')}`;
  });
}
