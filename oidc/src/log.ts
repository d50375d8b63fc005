import { messageOf } from './errors.js';
import { MINUTE_MS } from './limits.js';

const WARNINGS_PER_MINUTE_MAX = 10;
const counts = new Map<string, number>();
setInterval(() => counts.clear(), MINUTE_MS).unref();

function write(level: string, message: string, fields: object): void {
  console.error(JSON.stringify({ time: new Date(), level, message, ...fields }));
}

export function info(message: string, fields: object = {}): void {
  write('info', message, fields);
}

/** `message` must be a constant, because it is the key of the throttle. */
export function warn(message: string, error: unknown, fields: object = {}): void {
  const count = (counts.get(message) ?? 0) + 1;
  counts.set(message, count);
  if (count <= WARNINGS_PER_MINUTE_MAX) write('warn', message, { error: messageOf(error), ...fields });
}
