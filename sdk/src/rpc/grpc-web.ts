// gRPC-Web over any `fetch`. The usual client libraries need a ReadableStream, which React Native lacks, and bring a
// JSON codec that a login page has no use for.
import { create, type DescMethod, fromBinary, type MessageInitShape, type MessageShape } from '@bufbuild/protobuf';
import { toBinary } from '@bufbuild/protobuf';
import { abortable, onAbort } from '../concurrency/abort.js';
import type { Bytes } from '../encoding/bytes.js';
import { invalid, KindredError, messageOf } from '../errors.js';
import type { Fetch } from '../types.js';
import { frameReader, type ReadBody, toFrame } from './frames.js';
import {
  fromIntermediary,
  fromStatus,
  type StatusFields,
  type TombstoneType,
  tooLarge,
  unreachable,
} from './status.js';

export interface Reply<M extends DescMethod> {
  headers: Headers;
  /** Ends when the status is OK, and throws any other status. */
  messages: AsyncGenerator<MessageShape<M['output']>, void>;
}

export function methodName(method: DescMethod): string {
  return `${method.parent.typeName}/${method.name}`;
}

/** Makes single attempts. Each throws a KindredError, or its signal's reason. */
export class Transport {
  /** False once `fetch` has shown that it returns only whole responses. */
  canStream = true;

  constructor(
    private readonly url: string,
    private readonly send: Fetch,
    private readonly tombstone?: TombstoneType,
  ) {}

  async unary<M extends DescMethod>(
    method: M,
    message: MessageInitShape<M['input']>,
    init: HeadersInit | undefined,
    signal: AbortSignal,
  ) {
    const { headers, messages } = await this.stream(method, message, init, signal);
    const { value } = await messages.next();
    if (!value || !(await messages.next()).done) throw unreachable(this.url, 'not exactly one message');
    return { headers, message: value };
  }

  /** The connection stays open until the reply has ended or the signal aborts. */
  async stream<M extends DescMethod>(
    method: M,
    message: MessageInitShape<M['input']>,
    init: HeadersInit | undefined,
    signal: AbortSignal,
  ): Promise<Reply<M>> {
    const url = `${this.url}/${methodName(method)}`;
    const headers = new Headers(init);
    const body = encode(method, message);
    // A browser asks another origin before it sends gRPC's type, which would double the round trips to a QR code.
    const isForeign = typeof location !== 'undefined' && !url.startsWith(`${location.origin}/`);
    const isPlain = isForeign && ['GetNonce', 'OpenTicket'].includes(method.name);
    headers.set('content-type', isPlain ? 'text/plain' : 'application/grpc-web+proto');
    try {
      const request = { method: 'POST', headers, body, signal, redirect: 'error' } as const;
      const response = await abortable(signal, () => this.send(url, request));
      const read = this.#reader(response, signal);
      const isTrailersOnly = this.#isOk(response.headers);
      const isGrpc = isTrailersOnly || response.headers.get('content-type')?.startsWith('application/grpc');
      if (!isGrpc || response.status !== 200) {
        throw tooLarge(response, url, headers, body) ?? fromIntermediary(response, url);
      }
      return { headers: response.headers, messages: this.#messages(method, read, isTrailersOnly, signal) };
    } catch (error) {
      throw this.#typed(error, signal);
    }
  }

  #reader(response: Response, signal: AbortSignal): ReadBody {
    const reader = response.body?.getReader?.();
    // A browser's response that has no content has a null body.
    if (response.body !== null) this.canStream = reader !== undefined;
    // Node 20's `fetch` can stop following its signal after a garbage collection, and keep the connection open.
    onAbort(signal, () => void reader?.cancel().catch(() => {}));
    if (reader) return async () => (await reader.read()).value;
    let isRead = false;
    return async () => {
      if (isRead) return undefined;
      isRead = true;
      return new Uint8Array(await response.arrayBuffer());
    };
  }

  async *#messages<M extends DescMethod>(
    method: M,
    read: ReadBody,
    isTrailersOnly: boolean,
    signal: AbortSignal,
  ): Reply<M>['messages'] {
    const nextFrame = frameReader(() => abortable(signal, read));
    try {
      while (!isTrailersOnly) {
        const frame = await nextFrame();
        signal.throwIfAborted();
        if (!(frame instanceof Map)) yield fromBinary(method.output, frame) as MessageShape<M['output']>;
        else if (this.#isOk(frame)) break;
        else throw new Error('the trailers have no status');
      }
      // An HTTP/1.1 connection is reused only if its response was read to the end.
      await abortable(signal, read).catch(() => {});
    } catch (error) {
      throw this.#typed(error, signal);
    }
  }

  /** Whether the headers or trailers have the status OK. Throws any other status. */
  #isOk(fields: StatusFields): boolean {
    const status = fields.get('grpc-status');
    if (status && status !== '0') throw fromStatus(fields, this.url, this.tombstone);
    return status === '0';
  }

  #typed(error: unknown, signal: AbortSignal): unknown {
    if (signal.aborted) return signal.reason;
    return error instanceof KindredError ? error : unreachable(this.url, messageOf(error), error);
  }
}

function encode<M extends DescMethod>({ input }: M, message: MessageInitShape<M['input']>): Bytes {
  try {
    return toFrame(toBinary(input, create(input, message)));
  } catch (error) {
    throw invalid('arguments', `the documented types (${messageOf(error)})`);
  }
}
