// Decides how strongly to warn about a link request. Nothing here can show that a request is safe: a phisher can be on
// the owner's network, and a program other than a browser can forge its origin.

import type { RequestContext } from '@kindred/sdk';

/** `caution` is for what also happens to honest requests, such as a phone on mobile data. */
export type Level = 'none' | 'caution' | 'danger';

export type Mismatch = 'other-site' | 'no-site' | 'distant-place' | 'other-place' | 'other-network' | 'unknown-network';

export interface Risk {
  level: Level;
  mismatches: Mismatch[];
}

const LOOPBACK_ORIGIN = /^https?:\/\/(localhost|127\.0\.0\.1|\[::1\])(:\d+)?$/;

/** `ownOrigin` is the origin of this app's web pages. */
export function assess(context: RequestContext | undefined, ownOrigin: string): Risk {
  // The request did not pass a public gateway, so nothing is known about the requester.
  if (!context) return { level: 'caution', mismatches: ['unknown-network'] };
  const { origin, place, approverPlace, sameNetwork } = context;
  // On the computer that runs `kindred dev`, this demo and the developer's own app are on localhost. A real app would
  // list its origins instead.
  const isOwnSite = origin === ownOrigin || (sameNetwork && LOOPBACK_ORIGIN.test(origin ?? ''));

  const mismatches: Mismatch[] = [];
  if (!isOwnSite) mismatches.push(origin ? 'other-site' : 'no-site');
  const placeMismatch = place && approverPlace && comparePlaces(place, approverPlace);
  if (placeMismatch) mismatches.push(placeMismatch);
  if (!sameNetwork) mismatches.push(sameNetwork === false ? 'other-network' : 'unknown-network');

  // A desktop app sends no origin. Neither does a phisher's script, but that is rarely on the owner's network.
  const isDanger = (mismatch: Mismatch) =>
    mismatch === 'other-site' || mismatch === 'distant-place' || (mismatch === 'no-site' && !sameNetwork);
  if (mismatches.some(isDanger)) return { level: 'danger', mismatches };
  return { level: mismatches.length > 0 ? 'caution' : 'none', mismatches };
}

/** Places read "Lyon, France" or "France". A mobile carrier's address often maps to another city of the country. */
function comparePlaces(a: string, b: string): Mismatch | undefined {
  const broadestFirst = (place: string) =>
    place
      .toLowerCase()
      .split(/\s*,\s*/)
      .reverse();
  const others = broadestFirst(b);
  const differsAt = broadestFirst(a).findIndex((part, index) => part !== (others[index] ?? part));
  if (differsAt < 0) return undefined;
  return differsAt === 0 ? 'distant-place' : 'other-place';
}
