// Bad settings, and the faults that a healthy cluster does not produce on request.
import { createServer, type ServerResponse } from 'node:http';
import { json } from 'node:stream/consumers';
import express from 'express';
import { Webhook } from 'standardwebhooks';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { sleep } from '../../src/concurrency/abort.js';
import { Calls } from '../../src/server/backend/calls.js';
import {
  createKindredServer,
  KindredError,
  type ServerOptions,
  verifyWebhook,
  WebhookError,
} from '../../src/server/index.js';
import type { WebhookEvent, WebhookHandler } from '../../src/server/index.js';
import { create, DAY_MS, serve, unusedUrl, vector } from './support.js';
import { vectors } from './vectors.js';

const backendKey = 'k'.repeat(32);
const change = { account: 'ann', reason: 'test' };

type Reply = (response: ServerResponse) => unknown;

/** A node that gives these replies in turn, and then keeps requests open. */
async function scripted(...replies: Reply[]) {
  const requests: unknown[] = [];
  const server = createServer(async (request, response) => {
    requests.push(await json(request));
    replies.shift()?.(response);
  });
  return { url: await serve(server), requests };
}

const lines =
  (...objects: object[]): Reply =>
  (response) =>
    response
      .setHeader('content-type', 'application/x-ndjson')
      .end(objects.map((it) => `${JSON.stringify(it)}\n`).join(''));
const reply =
  (status: number, body: object): Reply =>
  (response) =>
    response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body));
const hangUp: Reply = (response) => response.destroy();
const badCursor = reply(400, { reason: 'INVALID_REQUEST', message: 'bad cursor', retryable: false });
const checkpoint = (cursor: string, oldest_age_ms = 0, newest_age_ms = oldest_age_ms) => {
  return { type: 'checkpoint', cursor, now_ms: vectors.now_ms, sync: { oldest_age_ms, newest_age_ms } };
};

test.each<[ServerOptions, string]>([
  [{ backendUrl: '' }, 'KINDRED_BACKEND_URL'],
  [{ backendUrl: 'localhost:7404' }, 'KINDRED_BACKEND_URL'],
  [{ backendUrl: `http://app:${backendKey}@localhost` }, 'KINDRED_BACKEND_URL'],
  [{ backendKey: `app ${backendKey}` }, 'without its name'],
  [{ ca: 'tls/ca.pem' }, 'not a path'],
  [{ publicUrl: 'https://chat.example/api?a' }, 'without a query'],
  [{ isFirstUse: {} as never }, 'a function'],
  [{ nonceKey: 'short' }, 'at least 32 bytes'],
  [{ requireDpop: 'false' as never }, 'true or false'],
  [{ publicURL: '' } as never, 'option publicURL'],
])('the options %j are refused', (options, advice) => {
  const attempt = () => createKindredServer({ backendUrl: 'http://127.0.0.1:1', backendKey, ...options });
  expect(attempt).toThrow(advice);
  expect(attempt).not.toThrow(backendKey);
});

describe('following', () => {
  const keys = { type: 'keys', issuer: vectors.issuer, keys: vectors.keys };
  const revoked = { type: 'revoked', sessions: [{ ...vectors.revoked[0], keep_ms: DAY_MS }] };

  test('leaves a node that is cut off or isolated, and keeps revocations when its cursor is refused', async () => {
    const a = await scripted(lines(keys, { type: 'new' }, checkpoint('1')), lines(revoked), badCursor);
    const b = await scripted(lines(checkpoint('2', 5_001)));
    const { kindred, errors } = create({ backendUrl: `${a.url}, ${b.url}/`, backendKey, requireDpop: false });
    const handler = kindred.fetch(() => new Response());
    await expect.poll(() => b.requests).toEqual([{ cursor: '1' }, {}]);
    expect(a.requests).toEqual([{}, { cursor: '1' }, { cursor: '2' }]);
    expect(errors).toEqual([expect.stringContaining('without a checkpoint'), expect.stringContaining('no current')]);

    const { url, authorization } = vector('revoked bearer token');
    const response = await handler(new Request(url, { headers: { authorization: authorization! } }));
    expect(await response.json()).toMatchObject({ verdict: 'SIGNED_OUT' });
  });

  test('leaves a node that lacks one shard, and stays longer at the next', async () => {
    let nowMs = 0;
    const clock = vi.spyOn(performance, 'now').mockImplementation(() => nowMs);
    onTestFinished(() => clock.mockRestore());
    const later =
      (cursor: string): Reply =>
      (response) => ((nowMs += 6_000), lines(revoked, checkpoint(cursor, 60_000, 0))(response));
    const a = await scripted(lines(keys, checkpoint('1')), later('2'));
    const b = await scripted(lines(checkpoint('3', 60_000, 0)), later('4'), later('5'));
    const { kindred, errors } = create({ backendUrl: [a.url, b.url], backendKey });
    await kindred.ready();
    await expect.poll(() => a.requests).toEqual([{}, { cursor: '1' }, { cursor: '5' }]);
    expect(errors).toEqual([a, b].map(({ url }) => expect.stringContaining(`${url} lacks the current revocations`)));
  });

  test('finishes a snapshot that follows an outage', async () => {
    const a = await scripted(lines(keys, checkpoint('1')), hangUp);
    const b = await scripted(lines(revoked, checkpoint('2', 60_000), revoked, checkpoint('3')));
    await create({ backendUrl: [a.url, b.url], backendKey }).kindred.ready();
    await expect.poll(() => b.requests).toEqual([{ cursor: '1' }, { cursor: '3' }]);
  });

  test('connects again if its only URL leads to an isolated node', async () => {
    const node = await scripted((response) => {
      response.setHeader('content-type', 'application/x-ndjson').write(`${JSON.stringify(checkpoint('1', 5_001))}\n`);
    });
    const { kindred, errors } = create({ backendUrl: node.url, backendKey });
    kindred.express();
    await expect.poll(() => node.requests).toHaveLength(2);
    expect(errors).toEqual([expect.stringContaining('no current')]);
  });

  test('leaves a silent node', async () => {
    const [silent, healthy] = [await scripted(), await scripted(lines(keys, checkpoint('1')))];
    const { kindred, errors } = create({ backendUrl: [silent.url, healthy.url], backendKey });
    await kindred.ready();
    expect(errors[0]).toContain('silent');
  });

  /** Follows a node, and returns the status for the token of a vector. */
  async function follow(...replies: Reply[]) {
    const node = await scripted(...replies);
    const { kindred, errors } = create({ backendUrl: node.url, backendKey, requireDpop: false });
    const handler = kindred.fetch(() => new Response());
    await expect.poll(() => node.requests.length).toBeGreaterThan(1);
    const status = async (name: string) => {
      const { url, token } = vector(name);
      return (await handler(new Request(url, { headers: { authorization: `Bearer ${token}` } }))).status;
    };
    return { kindred, errors, status };
  }
  const silence: Reply = () => {};

  test.each([
    ['waits for the missed revocations', [lines(revoked, checkpoint('2'))], 401],
    ['takes one broken connection for no outage', [hangUp, lines(revoked, checkpoint('2'))], 401],
    ['uses the old revocations in an outage', [hangUp, hangUp], 200],
  ])('after a pause, a check %s', async (_, replies, expected) => {
    const { status } = await follow(lines(keys, checkpoint('1')), silence, ...replies);
    const { now } = Date;
    const clock = vi.spyOn(Date, 'now').mockImplementation(() => now() + 60_000);
    onTestFinished(() => clock.mockRestore());
    expect(await status('revoked')).toBe(expected);
  });

  test('accepts no session while its key is refused', async () => {
    const refused = reply(401, { reason: 'CALLER_NOT_ALLOWED', message: 'unknown key', retryable: false });
    let isRestored = false;
    const answer: Reply = (response) => (isRestored ? lines(checkpoint('2')) : refused)(response);
    const { kindred, status } = await follow(lines(keys, checkpoint('1', 5_000)), ...Array(40).fill(answer));
    await expect.poll(() => status('POST')).toBe(503);
    await expect(kindred.ready()).rejects.toThrow('unknown key');
    expect(kindred.revocationsAgeMs).toBeGreaterThanOrEqual(5_000);
    isRestored = true;
    await expect.poll(() => status('POST')).toBe(200);
  });

  test('serves the regions whose revocations it has', async () => {
    const { sync, ...line } = checkpoint('1');
    const { kindred, status } = await follow(lines(keys, { ...line, partial_sync: { ...sync, regions: ['eu'] } }));
    await kindred.ready();
    expect([await status('POST'), await status('second region')]).toEqual([200, 503]);
    const { url, token } = vector('second region');
    const request = new Request(url, { headers: { authorization: `Bearer ${token}` } });
    expect(await (await kindred.fetch(() => new Response())(request)).text()).toContain('region us.east are missing');
  });

  test('is UNDETERMINED until a checkpoint has a sync', async () => {
    const node = await scripted(lines(keys, revoked, { ...checkpoint('1'), sync: undefined }));
    const { kindred } = create({ backendUrl: node.url, backendKey, requireDpop: false });
    const handler = kindred.fetch(() => new Response());
    await expect.poll(() => node.requests).toHaveLength(2);
    const { url, authorization } = vector('bearer token where allowed');
    expect((await handler(new Request(url, { headers: { authorization: authorization! } }))).status).toBe(503);
  });
});

const refusal = (status: number, reason: string, retry_after_ms = 1) =>
  reply(status, { reason, message: 'wait', retryable: true, retry_after_ms });

test('a change is repeated until it is confirmed, and a read moves on', async () => {
  const proxyLimit: Reply = (response) => response.writeHead(429).end();
  const failures = [hangUp, refusal(429, 'RATE_LIMITED'), refusal(503, 'OVERLOADED'), proxyLimit];
  const node = await scripted(...failures, reply(200, { sessions: ['a'] }));
  const { kindred } = create({ backendUrl: [await unusedUrl(), node.url], backendKey });
  expect(await kindred.revokeAccess(change)).toEqual({ sessions: ['a'] });
  expect(node.requests).toEqual(Array(5).fill(change));

  const lossy = await scripted(hangUp);
  const healthy = await scripted(reply(200, { locked: true, sessions: [] }));
  const reader = create({ backendUrl: [await unusedUrl(), lossy.url, healthy.url], backendKey }).kindred;
  expect(await reader.listSessions('ann')).toEqual({ locked: true, sessions: [] });
});

test('a change that gives up says what to do, and whether it may have taken effect', async () => {
  const node = await scripted(hangUp, refusal(429, 'RATE_LIMITED', DAY_MS));
  await expect(create({ backendUrl: node.url, backendKey }).kindred.signOutAll(change)).rejects.toMatchObject({
    reason: 'OUTCOME_UNKNOWN',
    advice: expect.stringContaining('sign-out-all is not confirmed, so repeat the call later'),
    retryAfterMs: DAY_MS,
  });
});

test('a refusal is not hidden by a later attempt that gets no answer', async () => {
  const full = refusal(503, 'DISK_FULL');
  const writer = create({ backendUrl: (await scripted(full)).url, backendKey }).kindred;
  await expect(writer.lock(change, { timeoutMs: 2_000 })).rejects.toMatchObject({
    reason: 'OUTCOME_UNKNOWN',
    cause: { reason: 'DISK_FULL' },
  });
  for (const other of [await unusedUrl(), (await scripted()).url]) {
    const reader = create({ backendUrl: [(await scripted(full)).url, other], backendKey }).kindred;
    await expect(reader.listSessions('ann', { timeoutMs: 2_000 })).rejects.toMatchObject({ reason: 'DISK_FULL' });
  }
});

test('a cancelled change is not sent again, and one in the queue is not sent at all', async () => {
  const node = await scripted(refusal(503, 'OVERLOADED'));
  const { kindred } = create({ backendUrl: node.url, backendKey });
  const controller = new AbortController();
  const calls = Array.from({ length: 100 }, () => kindred.deleteAccount(change, controller).catch(String));
  await expect.poll(() => node.requests).toHaveLength(33);
  // Another kind of call does not wait for these.
  kindred.lock({ ...change, account: 'bea' }).catch(() => {});
  await expect.poll(() => node.requests).toHaveLength(34);
  controller.abort('cancelled');
  expect(await Promise.all(calls)).toEqual(Array(100).fill('cancelled'));
  kindred.deleteAccount({ ...change, account: 'cy' }).catch(() => {});
  await expect.poll(() => node.requests.slice(33)).toMatchObject([{ account: 'bea' }, { account: 'cy' }]);
});

test.each([
  ['outlasts the deadline while its calls are answered', true],
  ['ends at the deadline in an outage', false],
])('a long queue %s', async (_, isUp) => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
  onTestFinished(() => void vi.useRealTimers());
  const call = async (_name: string, _body: object, _isRead: boolean, signal: AbortSignal) => {
    await sleep(5_000, signal);
    if (!isUp) throw new KindredError('UNREACHABLE', 'down', { retryable: true });
    return {};
  };
  const calls = new Calls({ call } as never, new AbortController().signal);
  const results = Promise.allSettled(Array.from({ length: 1_000 }, () => calls.change('revoke-access', change)));
  await vi.advanceTimersByTimeAsync(isUp ? 200_000 : 30_000);
  expect(new Set((await results).map(({ status }) => status))).toEqual(new Set([isUp ? 'fulfilled' : 'rejected']));
});

test('a call reports a long retry delay, a redirect, its deadline and a closed server', async () => {
  const limited = refusal(429, 'RATE_LIMITED', DAY_MS);
  const node = await scripted(limited, (response) => response.writeHead(307, { location: '/' }).end());
  const { kindred } = create({ backendUrl: node.url, backendKey });
  await expect(kindred.lock(change)).rejects.toMatchObject({
    reason: 'RATE_LIMITED',
    retryable: true,
    retryAfterMs: DAY_MS,
  });
  await expect(kindred.lock(change)).rejects.toThrow("is not Kindred's backend API (HTTP 307)");
  await expect(kindred.lock(change, { timeoutMs: 50 })).rejects.toMatchObject({ reason: 'TIMED_OUT' });
  await expect(kindred.listSessions(1n as never)).rejects.toThrow('the account as a string');
  await kindred.close();
  await expect(kindred.lock(change)).rejects.toMatchObject({ reason: 'CLOSED' });
});

test('the events resume from the last checkpoint, whose cursor covers only handled events', async () => {
  const [first, second] = [{ id: 'evt_1' }, { id: 'evt_2' }];
  const node = await scripted(lines(first, checkpoint('1'), second), lines(second, checkpoint('2')), badCursor);
  const seen: unknown[] = [];
  const { kindred } = create({ backendUrl: node.url, backendKey });
  const events = kindred.events({ sinceMs: 5, onCursor: (cursor) => seen.push(`cursor ${cursor}`) });
  const read = async () => {
    for await (const { id } of events) seen.push(`${id} after ${events.cursor}`);
  };
  await expect(read()).rejects.toMatchObject({ reason: 'INVALID_REQUEST' });
  expect(seen).toEqual(['evt_1 after undefined', 'cursor 1', 'evt_2 after 1', 'evt_2 after 1', 'cursor 2']);
  expect(node.requests).toEqual([{ since_ms: 5 }, { cursor: '1' }, { cursor: '2' }]);
});

test('the events keep their start after a failure, and do not depend on one node', async () => {
  const [a, b] = [await scripted(hangUp, lines({ id: 'evt_1' })), await scripted(lines(checkpoint('1')))];
  const { kindred } = create({ backendUrl: [a.url, b.url], backendKey });
  for await (const event of kindred.events({ cursor: null })) if (event.id === 'evt_1') break;
  expect([a.requests, b.requests]).toEqual([[{}, { cursor: '1' }], [{ since_ms: expect.any(Number) }]]);
});

describe('webhooks', () => {
  const [secret, other] = ['a', 'b'].map((letter) => `whsec_${btoa(letter.repeat(32))}`);
  const event = { id: 'evt_1', type: 'events.gap', timestamp: '', data: { reason: 'expired' } };
  const body = JSON.stringify(event);
  const sign = (text = body, at = new Date()) => ({
    'content-type': 'application/json',
    'webhook-id': event.id,
    'Webhook-Timestamp': String(Math.floor(at.getTime() / 1_000)),
    'webhook-signature': new Webhook(secret).sign(event.id, at, text),
  });

  test('only a recent event with a known secret is returned', () => {
    expect(verifyWebhook(body, sign(), `\ufeff# Rotation\r\n${other} # old\r\n${secret}\r\n`)).toEqual(event);
    expect(verifyWebhook(Buffer.from(body), new Headers(sign()), secret)).toEqual(event);
    expect(verifyWebhook(new TextEncoder().encode(body).buffer, sign(), secret)).toEqual(event);
    expect(() => verifyWebhook(body, sign(), other)).toThrow(WebhookError);
    expect(() => verifyWebhook(`${body} `, sign(), secret)).toThrow(WebhookError);
    expect(() => verifyWebhook(body, {}, secret)).toThrow(WebhookError);
    expect(() => verifyWebhook(body, sign(body, new Date(0)), secret)).toThrow(/too old.* \d+ s behind/);
    expect(() => verifyWebhook('{', sign('{'), secret)).toThrow('not a Kindred event');
    for (const bad of ['', 'whsec_!']) expect(() => verifyWebhook(body, sign(), bad)).toThrow('KINDRED_WEBHOOK_SECRET');
  });

  test('only a handler that declares faults has to expect them', () => {
    const pager: WebhookHandler = (event: WebhookEvent) => event.type === 'fault.started' && event.data.cause;
    const app: WebhookHandler = (event) => event.type !== 'events.gap' && event.data.account;
    const fault = JSON.stringify({ ...event, type: 'fault.started', data: { cause: 'Approvals fail' } });
    expect(pager(verifyWebhook(fault, sign(fault), secret))).toBe('Approvals fail');
    expect(app(verifyWebhook(body, sign(), secret))).toBe(false);
  });

  test('a label or a placeholder is no secret', () => {
    const forged = { ...sign(), 'webhook-signature': '' };
    forged['webhook-signature'] = new Webhook('prod').sign(
      event.id,
      new Date(+forged['Webhook-Timestamp'] * 1_000),
      body,
    );
    expect(() => verifyWebhook(body, forged, 'prod')).toThrow('at least 24 bytes');
    expect(() => verifyWebhook(body, forged, `prod ${secret}`)).toThrow(WebhookError);
    expect(verifyWebhook(body, sign(), `prod ${secret}`)).toEqual(event);
  });

  test('the route answers 2xx only once the handler has succeeded', async () => {
    const { kindred } = create({ backendUrl: await unusedUrl(), backendKey, webhookSecret: secret });
    const handled: unknown[] = [];
    const route = kindred.webhook((event) => handled.push(event));
    const app = express()
      .post('/plain', route)
      .post('/raw', express.raw({ type: '*/*' }), route);
    app.post('/parsed', express.json(), route).post(
      '/failing',
      kindred.webhook(() => Promise.reject()),
    );
    const url = await serve(createServer(app));
    const post = (path: string, text = body) => fetch(url + path, { method: 'POST', headers: sign(), body: text });
    const responses = [post('/plain'), post('/raw'), post('/failing'), post('/plain', '{}')];
    responses.push(post('/plain', body.padEnd(1024 * 1024 + 1)));
    expect((await Promise.all(responses)).map(({ status }) => status)).toEqual([204, 204, 500, 400, 413]);
    expect(await (await post('/parsed')).text()).toContain('before body parsers');
    expect(handled).toEqual([event, event]);
  });
});
