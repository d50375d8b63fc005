// Bounds on what anonymous requests can store and guess.
import { randomUUID } from 'node:crypto';
import ip from 'ipaddr.js';
import { errors } from 'oidc-provider';
import type { Config } from '../config.js';
import { GUESS_WINDOW_MS, GUESSES_MAX, PENDING_BYTES_MAX } from '../limits.js';
import { warn } from '../log.js';
import type { Services } from '../services.js';
import { Records } from '../store/records.js';

/** A refusal after which a client keeps its tokens. */
export function tryLater(status: 429 | 503, description: string): Error {
  return Object.assign(new errors.TemporarilyUnavailable(description), { status, statusCode: status });
}

/** An IPv4 address, or the /64 of an IPv6 address. Some balancers append a port. */
export function networkOf(address: string): string {
  const bare = address.replace(/^(?:([\d.]+)|\[(.+)\]):\d+$/, '$1$2');
  if (!ip.isValid(bare)) return 'unknown';
  return ip.process(bare).toByteArray().slice(0, 8).join('.');
}

/** Requests that are in flight at the same time can exceed the limits by their number. */
export async function admit({ limits }: Config, records: Records, payload: object, address: string): Promise<void> {
  if (Buffer.byteLength(JSON.stringify(payload)) > PENDING_BYTES_MAX) {
    throw new errors.InvalidRequest(`the request's parameters exceed ${PENDING_BYTES_MAX} bytes`);
  }
  if ((await records.countFrom(networkOf(address))) >= limits.pending_per_address) {
    warn('limits.pending_per_address was reached', 'if this is your proxy, add it to trusted_proxies', { address });
    throw tryLater(429, 'too many logins were started from your network; try again in a few minutes');
  }
  if ((await records.count()) >= limits.pending) {
    warn('limits.pending was reached', 'new logins are refused until others finish or expire');
    throw tryLater(503, 'too many logins are in progress; try again in a few minutes');
  }
}

/** Counts the guess before the lookup, so that parallel guesses cannot pass the limit. A right one is free. */
export async function limitGuesses<T>(
  { config, database }: Services,
  address: string,
  find: () => Promise<T>,
): Promise<T> {
  const guesses = new Records(database, 'Guess');
  const id = randomUUID();
  const network = networkOf(address);
  await guesses.put(id, {}, GUESS_WINDOW_MS, network);
  if ((await guesses.countFrom(network)) > GUESSES_MAX || (await guesses.count()) > config.limits.pending) {
    await guesses.remove(id);
    throw tryLater(429, 'too many wrong codes were entered; try again in 15 minutes');
  }
  const found = await find();
  if (found) await guesses.remove(id);
  return found;
}
