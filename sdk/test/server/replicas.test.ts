// The processes of one app accept each other's nonces.
import { expect, test } from 'vitest';
import { Checker, type CheckSettings } from '../../src/server/checks/checker.js';
import { SessionState } from '../../src/server/checks/state.js';
import { sharedReplayCache } from '../../src/server/shared-replay.js';
import { build, vectors } from './vectors.js';

const [OLD, NEW] = ['0a', '0b'].map((byte) => byte.repeat(32));
let proofs = 0;

/** A process that has just started, with a wall clock that is `aheadMs` off. */
async function start(ownKey: string, aheadMs = 0, changes: Partial<CheckSettings> = {}) {
  const clock = { ms: 0, monotonicMs: () => clock.ms, wallMs: () => vectors.now_ms + aheadMs + clock.ms };
  const state = new SessionState(clock);
  const nonceKey = Buffer.from(ownKey, 'hex');
  const settings = { requireDpop: true, publicUrls: [], nonceKey, isNonceKeyFixed: false, proofsMax: 8, ...changes };
  const checker = new Checker(state, settings);
  const sync = { oldest_age_ms: 0, newest_age_ms: 0 };
  const checkpoint = (nonce_keys: string[], nodeAheadMs = 0) =>
    state.apply({ type: 'checkpoint', cursor: '', now_ms: vectors.now_ms + clock.ms + nodeAheadMs, sync, nonce_keys });
  await state.apply({ type: 'keys', issuer: vectors.issuer, keys: vectors.keys });
  await checkpoint([OLD, NEW]);
  return {
    clock,
    checkpoint,
    /** A new request with this process's nonce. */
    async request() {
      const { headers } = await checker.checkHttp({ method: 'GET', url: '', authorization: [], dpop: [] });
      return build('request', 'VALID', { proof: { jti: `${proofs++}`, nonce: headers['dpop-nonce'] } });
    },
    async check(request: ReturnType<typeof build>) {
      const { headers } = await checker.checkHttp({ ...request, authorization: [request.authorization!] });
      return headers['x-kindred-reason'] ?? headers['x-kindred-verdict'] ?? 'VALID';
    },
  };
}

test('new processes agree, whatever their backend keys and clocks', async () => {
  const all = [await start(OLD), await start(NEW, 600_000), await start(NEW, -600_000)];
  for (const from of all) for (const to of all) expect(await to.check(await from.request())).toBe('VALID');
  const apart = await start(NEW, 0, { isNonceKeyFixed: true });
  expect(await apart.check(await all[0].request())).toBe('DPOP_NONCE_UNKNOWN');
});

test('a removed key counts until its nonces have expired', async () => {
  const behind = await start(NEW);
  const ahead = await start(NEW);
  await ahead.checkpoint([NEW]);
  expect(await ahead.check(await behind.request())).toBe('VALID');
  expect(await behind.check(await ahead.request())).toBe('VALID');
  ahead.clock.ms = behind.clock.ms = 300_001;
  await ahead.checkpoint([NEW]);
  expect(await ahead.check(await behind.request())).toBe('DPOP_NONCE_UNKNOWN');
});

test("a process works on after the node's clock is set back", async () => {
  const { clock, checkpoint, request, check } = await start(OLD);
  for (const nodeAheadMs of [3_600_000, 3_600_000, 0]) {
    clock.ms += 400_000;
    await checkpoint([OLD], nodeAheadMs);
    expect(await check(await request())).toBe('VALID');
  }
});

test('an expired proof stays refused at a node whose clock is behind', async () => {
  const { clock, checkpoint, request, check } = await start(OLD);
  const captured = await request();
  expect(await check(captured)).toBe('VALID');
  clock.ms += 301_000;
  expect(await check(await request())).toBe('VALID');
  await checkpoint([OLD], -4_000);
  expect(await check(captured)).toBe('DPOP_NONCE_STALE');
});

test('with a shared replay cache, a proof works at one process, and at none while the cache fails', async () => {
  let used: Set<string> | undefined = new Set();
  const errors: Error[] = [];
  const useShared = sharedReplayCache(
    async (id) => !used!.has(id) && used!.add(id),
    (error) => errors.push(error),
  );
  const [a, b] = await Promise.all([OLD, NEW].map((key) => start(key, 0, { useShared })));
  const request = await a.request();
  expect([await a.check(request), await b.check(request)]).toEqual(['VALID', 'DPOP_REPLAYED']);
  used = undefined;
  for (const each of [a, b]) expect(await each.check(await a.request())).toBe('UNDETERMINED');
  expect(errors).toMatchObject([{ reason: 'STORAGE_FAILED' }]);
});
