import { expect, test } from 'vitest';
import { type HandoffStatus, memoryStorage, type Stall } from '../src/index.js';
import { bytes, open, pair } from './support/devices.js';
import { Proxy } from './support/servers.js';

const manifest = { chunks: 4, totalBytes: 4_000, references: [bytes('relay/1'), bytes('relay/2')] };
const timeouts = { firstHeartbeatMs: 3_000, stallMs: 3_000 };
const never = () => new Promise(() => {});
const reasonOf = (error: { reason: string }) => error.reason;

/** A chunk callback that records its chunks, and hangs at `stopAt`. */
function chunks(stopAt = Infinity) {
  const moved: number[] = [];
  return { moved, move: (index: number) => (index < stopAt ? moved.push(index) : never()) };
}

test('history arrives in order and once, although two tabs receive it', async () => {
  const storage = memoryStorage();
  const { phone, laptop, id } = await pair({ storage });
  const [sent, received, progress] = [chunks(), chunks(), [] as number[]];
  const receiveChunk = (index: number, status: HandoffStatus) => {
    expect(sent.moved).toContain(index);
    expect(status.manifest).toEqual(manifest);
    received.move(index);
  };
  const results = await Promise.all([
    laptop.handoff.receive({ receiveChunk }),
    (await open('laptop', { storage })).handoff.receive({
      receiveChunk,
      onProgress: (status) => progress.push(status.chunksAcked),
    }),
    phone.handoff.send(id, { manifest, sendChunk: sent.move }),
  ]);
  for (const result of results) expect(result).toMatchObject({ state: 'completed', chunksAcked: 4, manifest });
  expect(received.moved).toEqual([0, 1, 2, 3]);
  expect(progress).toEqual(progress.toSorted());
  expect(progress.at(-1)).toBe(4);
  expect(await phone.handoff.pending()).toEqual([]);
});

test('a source that disappears is named in the stall, and resumes the same attempt', async () => {
  const storage = memoryStorage();
  const { phone, laptop, id } = await pair({}, { storage });
  const [received, stalls] = [chunks(), [] as (Stall | undefined)[]];
  let acked = 0;
  const receiving = laptop.handoff.receive({
    receiveChunk: received.move,
    onProgress: (status) => (acked = status.chunksAcked),
    onStall: (stall) => stalls.push(stall),
  });
  const interrupted = phone.handoff.send(id, { manifest, timeouts, sendChunk: chunks(2).move }).catch(reasonOf);
  await expect.poll(() => acked).toBe(2);
  await phone.close();
  expect(await interrupted).toBe('CLOSED');
  await expect.poll(() => stalls.at(-1)).toMatchObject({ owner: 'source', nextStep: 'open-source-device' });

  const [restarted, resent] = [await open('phone', { storage }), chunks()];
  expect(await restarted.handoff.pending()).toMatchObject([{ companion: id, manifest }]);
  await restarted.handoff.send(id, { manifest, sendChunk: resent.move });
  expect(await receiving).toMatchObject({ state: 'completed', attempt: 1 });
  expect([resent.moved, received.moved]).toEqual([
    [2, 3],
    [0, 1, 2, 3],
  ]);
  expect(stalls.at(-1)).toBeUndefined();
});

test('a companion whose callback throws stalls the handoff, and continues where it stopped', async () => {
  const { phone, laptop, id } = await pair();
  let latest: HandoffStatus | undefined;
  const sending = phone.handoff.send(id, {
    manifest,
    timeouts,
    sendChunk() {},
    onProgress: (status) => (latest = status),
  });
  const receiveChunk = async (index: number) => {
    if (index === 0) return;
    await expect.poll(() => latest?.chunksAcked).toBe(1);
    throw new Error('disk full');
  };
  await expect(laptop.handoff.receive({ receiveChunk })).rejects.toThrow('disk full');
  await expect.poll(() => latest?.stall?.owner).toBe('companion');
  const received = chunks();
  await laptop.handoff.receive({ receiveChunk: received.move });
  expect([(await sending).state, received.moved]).toEqual(['completed', [1, 2, 3]]);
});

test('an unreachable gateway is a stall of the server', async () => {
  const proxy = await Proxy.start();
  const { phone, laptop, id } = await pair({ url: proxy.url });
  let owner: string | undefined;
  const receiving = laptop.handoff.receive({ receiveChunk() {}, onStall: (stall) => (owner = stall?.owner) });
  proxy.goDown();
  const sending = phone.handoff.send(id, { manifest, sendChunk() {} });
  await expect.poll(() => owner).toBe('server');
  proxy.comeBack();
  expect(await Promise.all([receiving, sending])).toMatchObject([{ state: 'completed' }, { state: 'completed' }]);
});

test('a failed attempt can be begun again, replaced and skipped', async () => {
  const { phone, laptop, id } = await pair();
  const signals: AbortSignal[] = [];
  const sendChunk = (_index: number, _status: HandoffStatus, signal: AbortSignal) => signals.push(signal) && never();
  const first = phone.handoff.send(id, { manifest, sendChunk });
  await expect.poll(() => signals).toHaveLength(1);
  await laptop.handoff.fail(id, 'no space');
  expect(await first).toMatchObject({ state: 'failed', failedBy: 'companion', failure: 'no space' });
  expect(signals[0].aborted).toBe(true);

  const controller = new AbortController();
  const second = phone.handoff
    .send(id, { manifest, sendChunk: chunks(1).move, signal: controller.signal })
    .catch(String);
  await expect.poll(() => laptop.handoff.pending()).toMatchObject([{ attempt: 2 }]);
  const received: number[] = [];
  const receiving = laptop.handoff.receive({ receiveChunk: (_index, { attempt }) => received.push(attempt) });
  await expect.poll(() => received).toEqual([2]);
  controller.abort('stop');
  expect(await second).toBe('stop');
  const third = phone.handoff.send(id, { manifest: { chunks: 2 }, sendChunk: chunks(1).move });
  await expect.poll(() => received).toEqual([2, 3]);
  expect(await laptop.handoff.skip()).toMatchObject({ state: 'skipped' });
  expect(await Promise.all([third, receiving])).toMatchObject([{ state: 'skipped' }, { state: 'skipped' }]);
});

test('a handoff expires after its own time limit, and a watch ends with it', async () => {
  const { phone, laptop, id } = await pair();
  await expect(phone.handoff.send(id, { manifest: { chunks: 0 }, sendChunk() {} })).rejects.toThrow('manifest.chunks');
  const states: string[] = [];
  let sending: Promise<HandoffStatus> | undefined;
  for await (const { state } of laptop.handoff.watch()) {
    states.push(state);
    sending ??= phone.handoff.send(id, { manifest, timeouts: { totalMs: 2_000 }, sendChunk: never });
  }
  expect([states[0], states.at(-1), (await sending)?.state]).toEqual(['not-started', 'expired', 'expired']);
});

test('a companion that is unlinked stops waiting for its history', async () => {
  const { phone, laptop, id } = await pair();
  const receiving = laptop.handoff.receive({ receiveChunk() {} }).catch(reasonOf);
  await phone.unlink(id);
  expect(await receiving).toBe('SIGNED_OUT');
});
