import { utf8 } from '../encoding/bytes.js';
import { LABEL_BYTES_MAX } from '../limits.js';
import { defaultPlatform } from '../platform.js';
import type { KindredOptions } from '../types.js';

/**
 * The app that this device runs now, as `Kindred.open` was told. Without a version there, the cluster uses the one
 * that the session was created with.
 */
export function currentApp(options: KindredOptions): { platform: string; appVersion: string } | undefined {
  const { platform = defaultPlatform(), appVersion } = options.device ?? {};
  return appVersion && fitsLabel(platform) && fitsLabel(appVersion) ? { platform, appVersion } : undefined;
}

export function fitsLabel(text: unknown): boolean {
  return typeof text === 'string' && utf8(text).length <= LABEL_BYTES_MAX;
}
