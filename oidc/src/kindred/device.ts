// How a login appears in the owner's device list.
import { hash } from 'node:crypto';
import { version } from '../../package.json';
import type { Config } from '../config.js';

const PLATFORM = 'oidc';

/** Tells this provider's sessions from those of another issuer on the same cluster. */
function issuerTag({ issuer }: Config): string {
  return `+${hash('sha256', issuer).slice(0, 8)}`;
}

export function describeProvider(config: Config): { platform: string; appVersion: string } {
  return { platform: PLATFORM, appVersion: version + issuerTag(config) };
}

export function isOwnSession(config: Config, session: { role: string; platform: string; appVersion: string }): boolean {
  return (
    session.role === 'companion' && session.platform === PLATFORM && session.appVersion.endsWith(issuerTag(config))
  );
}
