import { once } from 'node:events';
import type { Server } from 'node:http';
import { type AddressInfo, createServer, type Server as TcpServer } from 'node:net';
import { onTestFinished } from 'vitest';
import { Checker } from '../../src/server/checks/checker.js';
import { SessionState } from '../../src/server/checks/state.js';
import { createKindredServer, type ServerOptions } from '../../src/server/index.js';
import { vectors } from './vectors.js';

export const DAY_MS = 86_400_000;
export const PROPERTY = { seed: 40, numRuns: 300 };

/** Listens on a free loopback port, and returns the URL. */
export async function listen(server: TcpServer): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Listens until the test ends. */
export function serve(server: Server): Promise<string> {
  onTestFinished(() => server.close().closeAllConnections());
  return listen(server);
}

export async function unusedUrl(): Promise<string> {
  const probe = createServer();
  const url = await listen(probe);
  await once(probe.close(), 'close');
  return url;
}

/** Creates a server that is closed when the test ends, and collects what it reports. */
export function create(options: ServerOptions) {
  const errors: string[] = [];
  const kindred = createKindredServer({ onError: (error) => errors.push(error.message), ...options });
  onTestFinished(() => kindred.close());
  return { kindred, errors };
}

/** A checker with the vectors' keys and revocations. It has run for a day, and its clock moves only when told. */
export async function vectorChecker({ sync_age_ms = 0, require_dpop = true, enforce_locks = true } = {}) {
  const clock = { ms: 0, monotonicMs: () => clock.ms, wallMs: () => vectors.now_ms - DAY_MS + clock.ms };
  const state = new SessionState(clock, enforce_locks);
  const nonceKey = Buffer.from(vectors.nonce_key, 'hex');
  const settings = { requireDpop: require_dpop, publicUrls: [], nonceKey, isNonceKeyFixed: false, proofsMax: 8 };
  const checker = new Checker(state, settings);
  const checkpoint = (oldest_age_ms: number, newest_age_ms = oldest_age_ms) =>
    state.apply({ type: 'checkpoint', cursor: '', now_ms: clock.wallMs(), sync: { oldest_age_ms, newest_age_ms } });
  clock.ms = DAY_MS;
  const keep_ms = DAY_MS;
  await state.apply({ type: 'keys', issuer: vectors.issuer, keys: vectors.keys });
  await state.apply({ type: 'revoked', sessions: vectors.revoked.map((session) => ({ ...session, keep_ms })) });
  await state.apply({ type: 'suspended', source: 1, sessions: vectors.suspended.map((id) => ({ id, keep_ms })) });
  await state.apply({ type: 'key_floors', sessions: vectors.key_floors.map((floor) => ({ ...floor, keep_ms })) });
  await state.apply({ type: 'token_floors', accounts: vectors.token_floors.map((floor) => ({ ...floor, keep_ms })) });
  await checkpoint(sync_age_ms);
  return { checker, state, clock, checkpoint };
}

export function vector(name: string) {
  const found = vectors.cases.find((each) => each.name === name)!;
  const authorization = found.authorization === null ? [] : [found.authorization];
  return { ...found, token: authorization[0]?.split(' ')[1], request: { ...found, authorization } };
}
