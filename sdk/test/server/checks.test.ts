import { Readable } from 'node:stream';
import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { toFeedLine } from '../../src/server/backend/feed-lines.js';
import { parseNdjson } from '../../src/server/backend/ndjson.js';
import { issueNonce, verifyNonce } from '../../src/server/checks/nonces.js';
import { Recent } from '../../src/server/checks/recent.js';
import { ReplayCache } from '../../src/server/checks/replay.js';
import { parseSubject } from '../../src/server/checks/token.js';
import { expectedUrls, normalizeUrl, parsePublicUrl, requestUrl } from '../../src/server/checks/url.js';
import { DAY_MS, PROPERTY, vector, vectorChecker } from './support.js';
import { build, vectors } from './vectors.js';

describe('the NDJSON parser', () => {
  async function parse(bytes: Buffer, cuts: number[], lineBytesMax?: number) {
    const ends = [...cuts.map((cut) => cut % (bytes.length + 1)).sort((a, b) => a - b), bytes.length];
    const chunks = ends.map((end, at) => bytes.subarray(ends[at - 1] ?? 0, end));
    const lines: unknown[] = [];
    try {
      for await (const line of parseNdjson(Readable.from(chunks), lineBytesMax)) lines.push(line);
      return { lines };
    } catch (error) {
      return { lines, error: (error as Error).message };
    }
  }
  const cuts = fc.array(fc.nat(), { maxLength: 20 });
  const objects = fc.array(fc.record({ text: fc.string({ unit: 'binary' }), count: fc.integer() }), { minLength: 1 });

  test('returns the objects however the bytes are cut', () =>
    fc.assert(
      fc.asyncProperty(objects, fc.constantFrom('\n', '\r\n', '\n\n'), cuts, async (lines, end, cuts) => {
        const bytes = Buffer.from(lines.map((line) => JSON.stringify(line) + end).join(''));
        expect(await parse(bytes, cuts)).toEqual({ lines });
      }),
      PROPERTY,
    ));

  test('never yields a line without its end', () =>
    fc.assert(
      fc.asyncProperty(objects, cuts, async (lines, cuts) => {
        const bytes = Buffer.from(lines.map((line) => JSON.stringify(line)).join('\n'));
        expect(await parse(bytes, cuts)).toEqual({
          lines: lines.slice(0, -1),
          error: 'the stream ended inside a line',
        });
      }),
      PROPERTY,
    ));

  test('fails on damaged input in the same way however it is cut', () => {
    const piece = fc.constantFrom('{}\n', '{"a":1}\n', '\n', '{', '[]', 'null', '{"\xff":1}', ' '.repeat(9));
    return fc.assert(
      fc.asyncProperty(fc.array(piece), cuts, async (pieces, cuts) => {
        const bytes = Buffer.from(pieces.join(''), 'latin1');
        expect(await parse(bytes, cuts, 16)).toEqual(await parse(bytes, [], 16));
      }),
      PROPERTY,
    );
  });

  test.each([
    ['{"a":1}\n', undefined],
    ['{"a":12}', 'a line is longer than 7 bytes'],
    ['[]\n', 'a line is not a JSON object'],
    ['{"\xff":1}\n', 'a line is not a JSON object'],
  ])('%j gives the error %s', async (text, error) => {
    expect((await parse(Buffer.from(text, 'latin1'), [], 7)).error).toBe(error);
  });
});

test('an unknown feed line is ignored, and a malformed one is an error', () => {
  expect(toFeedLine({ type: 'constructor' })).toBeUndefined();
  const malformed = [
    { type: 'revoked', sessions: [{ id: 'a', reason: 'A\r\nb: c', keep_ms: 1 }] },
    { type: 'revoked', sessions: [{ id: 'a', reason: 'A' }] },
    { type: 'suspended', sessions: [] },
    { type: 'key_floors', sessions: [{ id: 'a', keep_ms: 1 }] },
    { type: 'keys', issuer: 'a', keys: [null] },
    { type: 'checkpoint', cursor: '', now_ms: 1, sync: { newest_age_ms: 0 } },
    { type: 'checkpoint', cursor: '', now_ms: 1, partial_sync: { oldest_age_ms: 0, newest_age_ms: 0 } },
    { type: 'checkpoint', cursor: '', now_ms: 1, nonce_keys: [''] },
  ];
  for (const line of malformed) expect(() => toFeedLine(line)).toThrow(`a line of type ${line.type} is malformed`);
});

test('an account is its text if that is UTF-8, and different ids stay different', () => {
  const escape = (byte: number) => `%${byte.toString(16).toUpperCase().padStart(2, '0')}`;
  const literal = (byte: number) => /[\w\-.~!$&'()*+,;=@]/.exec(String.fromCharCode(byte))?.[0];
  const read = (bytes: Iterable<number>) => parseSubject([...bytes].map((it) => literal(it) ?? escape(it)).join(''));
  const text = fc.string({ unit: 'binary', minLength: 1, maxLength: 16 });
  fc.assert(
    fc.property(text, (text) => read(Buffer.from(text)) === text),
    PROPERTY,
  );
  const id = fc.array(fc.constantFrom(0x61, 0xc3, 0xab, 0xed, 0xb3, 0xbf, 0xef, 0xbd), { minLength: 1, maxLength: 4 });
  const ids = new Map(fc.sample(id, { ...PROPERTY, numRuns: 5_000 }).map((bytes) => [String(bytes), bytes]));
  expect(new Set([...ids.values()].map(read)).size).toBe(ids.size);
  expect(read([0x61, 0xff, 0xc3, 0xab])).toBe('a\udcffë');
});

test('damaged tokens and proofs are refused without an exception or a sign-out', async () => {
  const { checker } = await vectorChecker({ require_dpop: false });
  const edit = fc.tuple(fc.nat(), fc.nat(3), fc.string({ unit: fc.constantFrom(...'AQw_-.=é') }));
  const damage = (text: string, [at, count, inserted]: [number, number, string]) =>
    text.slice(0, at % text.length) + inserted + text.slice((at % text.length) + count);
  const [bearer, proved] = [vector('revoked bearer token'), vector('P-256 primary')];
  await fc.assert(
    fc.asyncProperty(edit, async (edit) => {
      const [token, proof] = [damage(bearer.token, edit), damage(proved.dpop[0], edit)];
      fc.pre(token !== bearer.token && proof !== proved.dpop[0]);
      const requests = [
        { ...bearer.request, authorization: [`Bearer ${token}`] },
        { ...proved.request, dpop: [proof] },
      ];
      for (const request of requests) {
        expect(await checker.checkHttp(request)).toMatchObject({ headers: { 'x-kindred-credentials': 'KEEP' } });
      }
    }),
    PROPERTY,
  );
});

test('two Authorization headers count as none, and concurrent uses of a proof admit one', async () => {
  const { checker } = await vectorChecker();
  const { request } = vector('POST');
  const twice = await checker.checkHttp({ ...request, authorization: [...request.authorization, 'Bearer a'] });
  expect(twice.headers['x-kindred-verdict']).toBe('NO_TOKEN');
  const answers = await Promise.all([1, 2, 3].map(() => checker.checkHttp(request)));
  expect(answers.filter((answer) => 'session' in answer)).toHaveLength(1);
});

const isSameUrl = (htu: string, requested: string, publicUrls: string[]) =>
  expectedUrls(requested, publicUrls).includes(normalizeUrl(htu)!);

test.each([
  ['/api/me', '/me', true],
  ['/api/me', '/api/me', true],
  ['/api', '/', true],
  ['/me', '/me', false],
  ['/apix', '/apix', false],
  ['/other/me', '/me', false],
])('under the prefix /api, a proof for %s fits a request for %s: %s', (signed, requested, fits) => {
  const publicUrls = [parsePublicUrl('https://chat.example/api/')!];
  expect(isSameUrl(`https://chat.example${signed}`, `http://pod${requested}`, publicUrls)).toBe(fits);
});

test('a Host header cannot hide the path, and public origins replace only the origin', () => {
  for (const host of ['chat.example/inbox?', 'chat.example/inbox#', 'ann@chat.example', '']) {
    expect(isSameUrl('http://chat.example/inbox', requestUrl('http', host, '/admin'), [])).toBe(false);
  }
  const matches = (htu: string) => isSameUrl(htu, requestUrl('http', 'pod:80', '/inbox?a'), ['https://chat.example']);
  expect(['https://chat.example/inbox', 'https://chat.example/', 'http://pod/inbox'].map(matches)).toEqual([
    true,
    false,
    false,
  ]);
  const url = fc.webUrl({ withQueryParameters: true });
  fc.assert(
    fc.property(url, (url) => isSameUrl(url, new URL(url).href, [])),
    PROPERTY,
  );
});

describe('the replay cache', () => {
  test('never accepts a proof twice', () => {
    const step = fc.tuple(fc.nat(15), fc.constantFrom(0, 1, 6_000, 200_000), fc.integer({ min: -5_000, max: 20_000 }));
    fc.assert(
      fc.property(fc.array(step, { size: 'medium' }), (steps) => {
        const [cache, issuedMs, accepted] = [new ReplayCache(3), new Map<number, number>(), [] as number[]];
        let nowMs = 0;
        for (const [id, elapsedMs, ageMs] of steps) {
          nowMs += elapsedMs;
          if (!issuedMs.has(id)) issuedMs.set(id, nowMs - ageMs);
          if (!cache.use({ holder: 'key', jti: `${id}` }, issuedMs.get(id)!, nowMs)) accepted.push(id);
        }
        expect(new Set(accepted).size).toBe(accepted.length);
      }),
      PROPERTY,
    );
  });

  test('is UNDETERMINED while it is full of recent proofs, and then expires nonces early', () => {
    const cache = new ReplayCache(2);
    const use = (holder: string, issuedMs: number, nowMs: number) => cache.use({ holder, jti: 'a' }, issuedMs, nowMs);
    expect([use('a', 0, 0), use('b', 0, 0), use('c', 0, 0)?.verdict]).toEqual([undefined, undefined, 'UNDETERMINED']);
    expect(use('c', 0, 0)?.advice).toContain('replay cache is full');
    expect([use('c', 10_001, 10_001), use('d', 0, 10_001)?.reason]).toEqual([undefined, 'DPOP_NONCE_STALE']);
    for (let nowMs = 30_000; nowMs < 900_000; nowMs += 20_000) expect(use(`${nowMs}`, nowMs, nowMs)).toBeUndefined();
  });
});

describe('the state', () => {
  const { token, session: id } = vector('expired after the last sync');
  const session = { account: 'ann', id: id!, role: undefined };
  const tokenWith = (token: Record<string, unknown>) => build('state', 'VALID', { token }).authorization!.split(' ')[1];

  test('ends a lifetime on time during an outage', async () => {
    const { state, clock } = await vectorChecker();
    const token = tokenWith({ end: vectors.now_ms / 1_000 + 60 });
    clock.ms += 59_999;
    expect(state.check(token)).toMatchObject({ verdict: 'VALID' });
    clock.ms += 1;
    expect(state.check(token)).toMatchObject({ verdict: 'STALE', reason: 'TOKEN_EXPIRED' });
  });

  test('a token that it has verified still follows its keys and its revocation', async () => {
    const { state } = await vectorChecker();
    const token = tokenWith({});
    const { session } = state.check(token) as { session: { id: string; account: string } };
    const { account } = session;
    session.account = 'changed by the app';
    expect(state.check(token)).toMatchObject({ session: { account } });
    await state.apply({ type: 'keys', issuer: 'another', keys: vectors.keys });
    expect(state.check(token)).toMatchObject({ reason: 'TOKEN_ISSUER' });
    await state.apply({ type: 'keys', issuer: vectors.issuer, keys: vectors.keys });
    expect(state.check(token).verdict).toBe('VALID');
    await state.apply({ type: 'revoked', sessions: [{ id: session.id, reason: 'A', keep_ms: DAY_MS }] });
    expect(state.check(token).verdict).toBe('SIGNED_OUT');
  });

  test("keeps each source's suspension until it is lifted or expires", async () => {
    const { state, clock } = await vectorChecker();
    const notice = (source: number, keep_ms: number) =>
      state.apply({ type: 'suspended', source, sessions: [{ id: id!, keep_ms }] });
    await Promise.all([notice(1, 9_000), notice(2, 1_000), notice(1, 0)]);
    expect(state.refusalOf(session)?.verdict).toBe('SUSPENDED');
    clock.ms += 1_000;
    expect(state.refusalOf(session)).toBeUndefined();
  });

  test('dates expiry by the least current shard, and ignores a lagging node', async () => {
    const { state, checkpoint } = await vectorChecker({ sync_age_ms: DAY_MS });
    const verdictAfter = (...ages: [number, number?]) => checkpoint(...ages).then(() => state.check(token).verdict);
    expect([await verdictAfter(DAY_MS, 0), await verdictAfter(0), await verdictAfter(DAY_MS)]).toEqual([
      'VALID',
      'STALE',
      'STALE',
    ]);
  });

  test('drops a revocation only after its longest keep_ms', async () => {
    const { state, clock, checkpoint } = await vectorChecker();
    for (const keep_ms of [DAY_MS, 1])
      await state.apply({ type: 'revoked', sessions: [{ id: id!, reason: 'A', keep_ms }] });
    for (const verdict of ['SIGNED_OUT', undefined]) {
      clock.ms += DAY_MS / 2;
      await checkpoint(0);
      expect(state.refusalOf(session)?.verdict).toBe(verdict);
    }
  });
});

test('a cache keeps what is in use, and at most twice its capacity', () => {
  const cache = new Recent<number>(4);
  const keys = Array.from({ length: 100 }, (_, number) => `${number}`);
  for (const key of keys) expect([cache.set(key, 1), cache.get('0')]).toEqual([1, 1]);
  expect(keys.filter((key) => cache.get(key)).length).toBeLessThanOrEqual(8);
});

test('a nonce from the future is explained by the offset', () => {
  const secret = Buffer.alloc(32);
  expect(verifyNonce(issueNonce(secret, 9_000), [secret], 0)).toMatchObject({
    advice: expect.stringContaining('9 s ahead'),
  });
});
