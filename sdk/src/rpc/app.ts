import type { Context } from '../context.js';
import { utf8 } from '../encoding/bytes.js';
import { LABEL_BYTES_MAX } from '../limits.js';

/**
 * The app that this device runs now, as `Kindred.open` was told. Without a version there, the cluster uses the one
 * that the session was created with.
 */
export function currentApp({ options }: Context): { platform: string; appVersion: string } | undefined {
  const { platform = defaultPlatform(), appVersion } = options.device ?? {};
  const fits = (text: unknown): text is string => typeof text === 'string' && utf8(text).length <= LABEL_BYTES_MAX;
  return appVersion && fits(platform) && fits(appVersion) ? { platform, appVersion } : undefined;
}

export function defaultPlatform(): string {
  return typeof location === 'undefined' ? 'node' : 'web';
}

/** Adds the header from which pairing health learns the current app. */
export function withApp(ctx: Context, init: HeadersInit | undefined): Headers {
  const [headers, app] = [new Headers(init), currentApp(ctx)];
  // `encodeURIComponent` throws on a lone surrogate.
  const encode = (text: string) => encodeURIComponent(new TextDecoder().decode(utf8(text)));
  if (app) headers.set('kindred-app', `${encode(app.platform)}/${encode(app.appVersion)}`);
  return headers;
}
