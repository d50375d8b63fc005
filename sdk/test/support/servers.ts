import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders, type IncomingMessage, request } from 'node:http';
import type { Server, ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { type DescMethod, fromBinary, type MessageShape } from '@bufbuild/protobuf';
import { expect, onTestFinished } from 'vitest';
import { cluster, nodeFlags } from './devices.js';
import { freePort } from './ports.js';
import { kindredBin, start } from './process.js';

export const FRAME_HEADER_BYTES = 5;

/** Listens on a free loopback port until the test ends, and returns the URL. */
export async function listen(server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export async function unusedUrl(): Promise<string> {
  return `http://127.0.0.1:${await freePort()}`;
}

/** Runs `kindred edge` or `kindred gateway` on a free port until the test ends, and returns its URL. */
export async function startServer(command: string, ...flags: string[]): Promise<string> {
  const url = await unusedUrl();
  const target = flags.includes('--address') ? ['--tls', cluster.tls] : nodeFlags;
  const server = start(kindredBin(), [command, ...target, '--listen', new URL(url).host, ...flags]);
  onTestFinished(() => server.stop());
  await expect.poll(() => fetch(url)).toBeInstanceOf(Response);
  return url;
}

/** The network between a client and the real gateway, with faults. */
export class Proxy {
  url = '';
  /** Decides the fate of a request, by its method's name. */
  blocks: (method: string, headers: IncomingHttpHeaders) => boolean = () => false;
  /** The client address that the gateway is told. */
  address?: string;
  /** Changes the body of a request. */
  alter: (method: string, body: Buffer) => Buffer = (_, body) => body;
  /** Response headers that do not reach the client, as when CORS does not expose them. */
  hiddenHeaders: string[] = [];
  /** Holds back a response's body, or all of it, until it has ended. */
  buffers?: 'body' | 'all';
  readonly #requests: { method: string; body: Buffer }[] = [];
  readonly #open = new Map<ServerResponse, { method: string; reply: IncomingMessage }>();
  #toLose?: { method: string; done: () => void };
  #upstream = '';

  static async start(upstream = cluster.url): Promise<Proxy> {
    const proxy = new Proxy();
    proxy.#upstream = upstream;
    const server = createServer((from, to) => void proxy.#forward(from, to).catch(() => to.destroy()));
    proxy.url = await listen(server);
    return proxy;
  }

  /** Drops the next successful reply to a method, after the cluster has acted on the request. */
  loseReply(method: string, { thenGoDown = false } = {}): Promise<void> {
    return new Promise((resolve) => {
      const done = () => {
        if (thenGoDown) this.goDown();
        resolve();
      };
      this.#toLose = { method, done };
    });
  }

  goDown(): void {
    this.blocks = () => true;
    for (const response of this.#open.keys()) response.destroy();
  }

  comeBack(): void {
    this.blocks = () => false;
  }

  /** Leaves the open streams connected but silent, as when a NAT forgets them. */
  silenceStreams(): void {
    for (const [response, { reply }] of this.#open) reply.unpipe(response);
  }

  streams(method: string): number {
    return [...this.#open.values()].filter((open) => open.method === method).length;
  }

  /** The methods of all requests so far, in order. */
  get calls(): string[] {
    return this.#requests.map(({ method }) => method);
  }

  requests<M extends DescMethod>(method: M): MessageShape<M['input']>[] {
    const matching = this.#requests.filter((request) => request.method === method.name);
    return matching.map(({ body }) => fromBinary(method.input, body.subarray(FRAME_HEADER_BYTES)) as never);
  }

  async #forward(from: IncomingMessage, to: ServerResponse): Promise<void> {
    const method = from.url!.split('/').at(-1)!;
    const body = this.alter(method, await buffer(from));
    if (this.blocks(method, from.headers)) return void to.destroy();
    this.#requests.push({ method, body });
    // Host is passed on, because DPoP proofs name the proxy's URL.
    const headers = { ...from.headers, ...(this.address && { 'x-forwarded-for': this.address }) };
    const upstream = request(this.#upstream + from.url, { method: from.method, headers });
    upstream.on('error', () => to.destroy()).end(body);
    to.on('close', () => {
      this.#open.delete(to);
      upstream.destroy();
    });
    const [reply] = (await once(upstream, 'response')) as [IncomingMessage];
    reply.on('error', () => to.destroy());
    const toLose = this.#toLose;
    // A refusal has its status in the headers.
    if (toLose?.method === method && !reply.headers['grpc-status']) {
      this.#toLose = undefined;
      to.destroy();
      return toLose.done();
    }
    if (this.blocks(method, from.headers)) return void to.destroy();
    this.#open.set(to, { method, reply });
    for (const name of this.hiddenHeaders) delete reply.headers[name];
    to.writeHead(reply.statusCode!, reply.headers);
    if (this.buffers !== 'all') to.flushHeaders();
    if (this.buffers) to.end(await buffer(reply));
    else reply.pipe(to);
  }
}
