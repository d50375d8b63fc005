// The transport reads what Connect, an independent implementation, writes.
import { create, toBinary } from '@bufbuild/protobuf';
import { Code, ConnectError } from '@connectrpc/connect';
import { encodeEnvelope } from '@connectrpc/connect/protocol';
import { setTrailerStatus, trailerFlag, trailerSerialize } from '@connectrpc/connect/protocol-grpc-web';
import fc from 'fast-check';
import { expect, onTestFinished, test, vi } from 'vitest';
import { concat } from '../../src/encoding/bytes.js';
import { ErrorInfoSchema, RetryInfoSchema } from '../../src/gen/google/rpc/error_details_pb.js';
import { Pairing, WatchTicketReplySchema } from '../../src/gen/kindred/pairing/v1/pairing_pb.js';
import type { KindredError } from '../../src/index.js';
import { Transport } from '../../src/rpc/grpc-web.js';

const runs = { seed: 41, numRuns: 100 };
const message = (ticketVersion: bigint) =>
  encodeEnvelope(0, toBinary(WatchTicketReplySchema, create(WatchTicketReplySchema, { ticketVersion })));
const rawTrailers = (text: string) => encodeEnvelope(trailerFlag, new TextEncoder().encode(text));
const trailers = (error?: ConnectError) =>
  encodeEnvelope(trailerFlag, trailerSerialize(setTrailerStatus(new Headers(), error)));

/** Returns the versions in a body that arrives in parts of `size` bytes, and then the error, if there is one. */
async function read(body: Uint8Array, size = body.length): Promise<(bigint | KindredError)[]> {
  const stream = new ReadableStream({
    start(controller) {
      for (let at = 0; at < body.length; at += size) controller.enqueue(body.slice(at, at + size));
      controller.close();
    },
  });
  const response = new Response(stream, { headers: { 'content-type': 'application/grpc-web+proto' } });
  const transport = new Transport('http://localhost', async () => response);
  const seen = [];
  try {
    const { messages } = await transport.stream(Pairing.method.watchTicket, {}, {}, new AbortController().signal);
    for await (const { ticketVersion } of messages) seen.push(ticketVersion);
  } catch (error) {
    seen.push(error as KindredError);
  }
  return seen;
}

test('a reply may be split anywhere, and one that is cut short is a network failure', async () => {
  const versions = fc.array(fc.bigInt(0n, 2n ** 64n - 1n));
  const property = fc.asyncProperty(versions, fc.integer({ min: 1, max: 40 }), fc.nat(), async (sent, size, cut) => {
    const body = concat([...sent.map(message), trailers()]);
    expect(await read(body, size)).toEqual(sent);
    const partial = await read(body.subarray(0, cut % body.length), size);
    expect(partial.pop()).toMatchObject({ reason: 'UNREACHABLE', retryable: true });
    expect(partial).toEqual(sent.slice(0, partial.length));
  });
  await fc.assert(property, runs);
});

test('a long message in many parts is copied once', async () => {
  const event = { case: 'linked', value: { envelope: new Uint8Array(64 * 1024) } } as const;
  const long = toBinary(WatchTicketReplySchema, create(WatchTicketReplySchema, { event, ticketVersion: 7n }));
  const body = concat([encodeEnvelope(0, long), trailers()]);
  const copy = vi.spyOn(Uint8Array.prototype, 'set');
  expect(await read(body, 512)).toEqual([7n]);
  expect(copy.mock.calls.reduce((sum, [bytes]) => sum + bytes.length, 0)).toBeLessThan(2 * body.length);
});

test('any other bytes are a network failure', async () => {
  const start = fc.tuple(fc.constantFrom(0, 1, trailerFlag), fc.nat(8)).map(([flags, size]) => [flags, 0, 0, 0, size]);
  const property = fc.asyncProperty(start, fc.uint8Array(), async (header, rest) => {
    expect((await read(Uint8Array.from([...header, ...rest]))).at(-1)).toMatchObject({ reason: 'UNREACHABLE' });
  });
  await fc.assert(property, runs);
  expect(await read(Uint8Array.of(0, 255, 255, 255, 255))).toMatchObject([{ advice: expect.stringMatching(/over/) }]);
});

test("a refusal keeps its details, and a proxy's status its message", async () => {
  const refusal = new ConnectError('wait…', Code.Unavailable, {}, [
    { desc: ErrorInfoSchema, value: { domain: 'kindred', reason: 'OVERLOADED', metadata: { scope: 'node' } } },
    { desc: RetryInfoSchema, value: { retryDelay: { seconds: 2n, nanos: 5_000_000 } } },
  ]);
  const expected = { reason: 'OVERLOADED', advice: 'wait…', scope: 'node', retryAfterMs: 2_005 };
  expect(await read(concat([message(1n), trailers(refusal)]))).toMatchObject([1n, expected]);
  const advice = expect.stringContaining('(no healthy upstream); try again later');
  const fromProxy = trailers(new ConnectError('no healthy upstream', Code.Unavailable));
  expect(await read(fromProxy)).toMatchObject([{ reason: 'UNREACHABLE', advice }]);
});

test.each([
  ['grpc-message: 100% of 50%25\r\n', '(100% of 50%)'],
  ['Grpc-Message:東京\r\n', '(東京)'],
  ['grpc-message:\r\n', '(gRPC status 14)'],
])('the trailer %j is reported', async (line, detail) => {
  const [error] = await read(rawTrailers(`${line}grpc-status: 14`));
  expect(error).toMatchObject({ reason: 'UNREACHABLE', advice: expect.stringContaining(detail) });
});

test('a page whose reply arrived damaged is not told to check its allowed origins', async () => {
  vi.stubGlobal('location', {});
  onTestFinished(() => void vi.unstubAllGlobals());
  expect(await read(message(1n))).toMatchObject([1n, { advice: expect.not.stringContaining('origins') }]);
});
