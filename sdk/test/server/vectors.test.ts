import { expect, test } from 'vitest';
import { vector, vectorChecker } from './support.js';
import { vectors, vectorsFile } from './vectors.js';

test('the vectors file is current; `npm test -- server/vectors --update` rewrites it', async () => {
  expect(new Set(vectors.cases.map(({ name }) => name)).size).toBe(vectors.cases.length);
  await expect(vectorsFile()).toMatchFileSnapshot('../../../tests/vectors/token-checks.json');
});

/** Reverses the decoding of an account, in which a lone surrogate stands for a byte. */
function accountHex(account: string): string {
  const toBytes = (text: string) => Buffer.from(/\p{Surrogate}/u.test(text) ? [text.charCodeAt(0) - 0xdc00] : text);
  return Buffer.concat(Array.from(account, toBytes)).toString('hex');
}

test.each(vectors.cases)('$name: $verdict $reason', async (expected) => {
  const { checker } = await vectorChecker(expected);
  const { request } = vector(expected.name);
  if (expected.times === 2) await checker.checkHttp(request);
  const answer = await checker.checkHttp(request);

  const { verdict, reason } = expected;
  if ('session' in answer) {
    const { account, id, role } = answer.session;
    expect(['VALID', accountHex(account), id, role]).toEqual([
      verdict,
      expected.account_hex,
      expected.session,
      expected.role,
    ]);
    return;
  }
  const credentials = verdict === 'SIGNED_OUT' ? 'DISCARD' : 'KEEP';
  expect(JSON.parse(answer.body)).toMatchObject({ verdict, reason, credentials });
  expect(answer.status).toBe({ UNDETERMINED: 503, SUSPENDED: 403 }[verdict] ?? 401);
  expect(answer.headers['retry-after']).toBe(answer.status === 503 ? '1' : undefined);
  expect(answer.headers['x-kindred-advice']).toMatch(/^[ !#-[\]-~]+$/);
});
