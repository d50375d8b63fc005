// The headers with which every call to the gateway describes the device. Only health reads them.
import { fromUtf8, utf8 } from '../encoding/bytes.js';
import { invalid } from '../errors.js';
import { APP_LABELS_MAX, LABEL_BYTES_MAX, LABEL_NAME_CHARS_MAX } from '../limits.js';
import type { Fetch, KindredOptions } from '../types.js';
import { currentApp, fitsLabel } from './app.js';
import { detectLabels } from './detect.js';

/** `encodeURIComponent` alone throws on a lone surrogate. */
const encode = (text: string) => encodeURIComponent(fromUtf8(utf8(text)));

/** Throws for a label that the cluster would drop silently. */
export function encodeLabels(own: KindredOptions['labels'] = {}): string {
  if (own === false) return '';
  if (!own || typeof own !== 'object' || Symbol.iterator in own) throw invalid('labels', 'a plain object, or false');
  for (const [name, value] of Object.entries(own)) {
    if (!/^[a-z\d_]+$/.test(name) || name.length > LABEL_NAME_CHARS_MAX) {
      throw invalid(`labels.${name}`, `a name of 1 to ${LABEL_NAME_CHARS_MAX} of the characters a-z, 0-9 and _`);
    }
    if (!fitsLabel(value)) throw invalid(`labels.${name}`, `text of at most ${LABEL_BYTES_MAX} bytes`);
  }
  const standard = detectLabels();
  const labels = Object.entries({ ...standard, ...own });
  if (labels.length > Object.keys(standard).length + APP_LABELS_MAX) {
    throw invalid('labels', `at most ${APP_LABELS_MAX} besides ${Object.keys(standard).join(', ')}`);
  }
  return labels.flatMap(([name, value]) => (value ? `${name}=${encode(value)}` : [])).join('&');
}

export function withLabels(gateway: URL, send: Fetch, options: KindredOptions): Fetch {
  const app = currentApp(options);
  const labels = encodeLabels(options.labels);
  // If a proxy's CORS allow list refuses these headers, the last is dropped first.
  const extra: [string, string][] = [];
  if (app) extra.push(['kindred-app', `${encode(app.platform)}/${encode(app.appVersion)}`]);
  if (labels) extra.push(['kindred-labels', labels]);
  const sendWith =
    (count: number): Fetch =>
    (input, init) => {
      const headers = new Headers(init?.headers);
      for (const [name, value] of extra.slice(0, count)) headers.set(name, value);
      return send(input, { ...init, headers });
    };
  if (typeof location === 'undefined' || location.origin === gateway.origin) return sendWith(extra.length);
  const sendWithAllowed = withCorsFallback(sendWith, extra.length);
  // A call in plain text avoids a preflight, which any further header would cause.
  return (input, init) =>
    new Headers(init?.headers).get('content-type') === 'text/plain'
      ? send(`${input as string}?${new URLSearchParams(extra).toString()}`, init)
      : sendWithAllowed(input, init);
}

/**
 * A proxy's CORS allow list may lack a header, which a page sees only as a network error. Every call is idempotent, so
 * until one has passed with the headers, it is repeated without any. If that works, the last header stays off.
 */
function withCorsFallback(sendWith: (count: number) => Fetch, count: number): Fetch {
  let isAllowed = false;
  /** While calls fail even without the headers, trying both ways would double the load. */
  let isDown = false;
  return async (input, init) => {
    if (isAllowed) return sendWith(count)(input, init);
    const tried = isDown ? 0 : count;
    if (tried > 0) {
      try {
        const response = await sendWith(tried)(input, init);
        isAllowed = true;
        count = Math.max(count, tried);
        return response;
      } catch (error) {
        if (!(error instanceof TypeError)) throw error;
      }
    }
    isDown = true;
    const response = await sendWith(0)(input, init);
    isDown = false;
    if (tried > 0 && !isAllowed) count = Math.min(count, tried - 1);
    return response;
  };
}
