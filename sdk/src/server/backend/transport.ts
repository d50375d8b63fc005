// HTTP requests to the nodes' backend listeners. Unlike `fetch`, `node:http` takes a private CA, and tells whether a
// request can have been sent.
import http, { type IncomingMessage } from 'node:http';
import https from 'node:https';
import type { TLSSocket } from 'node:tls';
import { onAbort, Scope } from '../../concurrency/abort.js';
import { type ErrorReason, hasReason, invalid, KindredError, messageOf } from '../../errors.js';
import { ATTEMPT_TIMEOUT_MS } from '../../limits.js';
import { readBody } from '../body.js';
import { isUnsigned, type JsonObject, parseObject } from '../json.js';
import { CONNECT_TIMEOUT_MS, STREAM_IDLE_MS } from '../limits.js';
import { parseNdjson } from './ndjson.js';

const IDLE_CONNECTION_MS = 4_000;

export interface BackendSettings {
  urls: readonly string[];
  key: string;
  ca?: string | Buffer;
}

interface Exchange {
  url: string;
  name: string;
  body: object;
  signal: AbortSignal;
}

/** The request certainly did not reach the node. */
class NotSent extends KindredError {}

class Untrusted extends NotSent {}

/** Whether a node is up, but it and this process do not accept each other's credentials. */
export function isRejection(error: KindredError): boolean {
  return error.reason === 'CALLER_NOT_ALLOWED' || error instanceof Untrusted;
}

export class Transport {
  readonly urls: readonly string[];
  readonly #settings: BackendSettings;
  readonly #http = new http.Agent({ keepAlive: true, timeout: IDLE_CONNECTION_MS });
  readonly #https = new https.Agent({ keepAlive: true, timeout: IDLE_CONNECTION_MS });
  /** The index of the URL that calls try first. */
  #preferred = 0;

  constructor(settings: BackendSettings) {
    this.urls = settings.urls;
    this.#settings = settings;
  }

  /** Tries each URL at most once. A change that was sent stops there, so that its caller learns of the doubt. */
  async call(name: string, body: object, isRead: boolean, signal: AbortSignal): Promise<JsonObject> {
    const first = this.#preferred;
    // A node that is up knows more about an outage than the connection to one that is down.
    let refused: KindredError | undefined;
    for (let tried = 1; ; tried++) {
      const url = this.url(first + tried - 1);
      try {
        return await new Scope([signal], ATTEMPT_TIMEOUT_MS).run((signal) =>
          this.#callOne({ url, name, body, signal }),
        );
      } catch (cause) {
        const error = cause instanceof KindredError ? cause : lost(url, cause, isRead);
        const isNodeAtFault = error instanceof NotSent || (error.retryable && error.reason !== 'RATE_LIMITED');
        if (isNodeAtFault) this.#preferred = (first + tried) % this.urls.length;
        if (signal.aborted) throw (hasReason(signal.reason, 'TIMED_OUT') && refused) || signal.reason;
        if (!(isRead ? isNodeAtFault : error instanceof NotSent)) throw error;
        if (error.reason !== 'UNREACHABLE') refused = error;
        if (tried === this.urls.length) throw refused ?? error;
      }
    }
  }

  /** Yields the lines of one response, and ends normally only after a checkpoint. */
  async *stream(url: string, name: string, body: object, signal: AbortSignal): AsyncGenerator<JsonObject> {
    const scope = new Scope([signal], STREAM_IDLE_MS);
    try {
      const response = await this.#send({ url, name, body, signal: scope.signal });
      if (!hasType(response, 'application/x-ndjson')) throw await refusal(url, response);
      let last: JsonObject | undefined;
      for await (last of parseNdjson(response)) {
        if (last.type === 'checkpoint' && typeof last.cursor !== 'string') throw new Error('a cursor is missing');
        // The time that the consumer takes is not the node's silence.
        scope.setDeadline(Infinity);
        yield last;
        scope.setDeadline(STREAM_IDLE_MS);
      }
      if (last?.type !== 'checkpoint') throw new Error('the stream ended without a checkpoint');
    } catch (cause) {
      signal.throwIfAborted();
      if (scope.signal.aborted) throw lost(url, new Error(`it was silent for ${STREAM_IDLE_MS} ms`), true);
      throw cause instanceof KindredError ? cause : lost(url, cause, true);
    } finally {
      scope.end();
    }
  }

  /** The URL at an index, which wraps around. */
  url(index: number): string {
    return this.urls[index % this.urls.length]!;
  }

  close(): void {
    this.#http.destroy();
    this.#https.destroy();
  }

  async #callOne(exchange: Exchange): Promise<JsonObject> {
    const response = await this.#send(exchange);
    if (!hasType(response, 'application/json')) throw await refusal(exchange.url, response);
    const reply = parseObject(await readBody(response));
    if (!reply) throw new Error('the reply is not a JSON object of at most 1 MiB');
    return reply;
  }

  #send({ url, name, body, signal }: Exchange): Promise<IncomingMessage> {
    const text = toJson(body);
    const isSecure = url.startsWith('https:');
    const request = (isSecure ? https : http).request(`${url}/v1/${name}`, {
      method: 'POST',
      headers: { authorization: `Bearer ${this.#settings.key}`, 'content-type': 'application/json' },
      ca: this.#settings.ca,
      agent: isSecure ? this.#https : this.#http,
    });
    return new Promise((resolve, reject) => {
      let isConnected = false;
      // `destroy` gets no error, because a socket that is returning to the agent would throw it.
      const fail = (error: Error) => {
        reject(isConnected ? error : notSent(url, error, request.socket as TLSSocket | null));
        request.destroy();
      };
      const timer = setTimeout(() => fail(new Error('the connection timed out')), CONNECT_TIMEOUT_MS);
      const onConnected = () => ((isConnected = true), clearTimeout(timer));
      const unfollow = onAbort(signal, () => fail(new Error('no answer came in time')));
      request.on('error', fail).once('close', () => (unfollow(), clearTimeout(timer)));
      request.once('socket', (socket) => {
        if (request.reusedSocket) onConnected();
        else socket.once(isSecure ? 'secureConnect' : 'connect', onConnected);
      });
      request.once('response', resolve).end(text);
    });
  }
}

function toJson(body: object): string {
  try {
    return JSON.stringify(body);
  } catch (error) {
    throw invalid('request', `plain values, with the account as a string (${messageOf(error)})`);
  }
}

function hasType({ statusCode, headers }: IncomingMessage, type: string): boolean {
  return statusCode === 200 && headers['content-type']?.startsWith(type) === true;
}

/** Returns a plain Error for a proxy's 429 or 5xx, which says no more than a broken connection. */
async function refusal(url: string, response: IncomingMessage): Promise<Error> {
  const status = response.statusCode ?? 0;
  const { reason, message, retryable, retry_after_ms: delayMs } = parseObject(await readBody(response)) ?? {};
  if (typeof reason === 'string' && typeof message === 'string' && typeof retryable === 'boolean') {
    const retryAfterMs = isUnsigned(delayMs) ? delayMs : undefined;
    return new KindredError(reason as ErrorReason, message, { retryable, retryAfterMs });
  }
  if (status >= 500 || status === 429) return new Error(`it answered with HTTP ${status}`);
  const advice = "set KINDRED_BACKEND_URL or backendUrl to the nodes' listen.backend, not to the public gateway";
  return new KindredError('UNREACHABLE', `${url} is not Kindred's backend API (HTTP ${status}); ${advice}`);
}

function notSent(url: string, cause: NodeJS.ErrnoException, socket: TLSSocket | null): KindredError {
  const error = (advice: string, retryable: boolean, Kind = NotSent) =>
    new Kind('UNREACHABLE', `cannot connect to ${url}: ${advice}`, { retryable, cause });
  if (socket?.authorizationError) {
    // The nodes use the same certificate among themselves by default, so its expiry is an outage.
    if (cause.code === 'CERT_HAS_EXPIRED' || cause.code === 'CERT_NOT_YET_VALID')
      return error("its certificate is not valid now; renew it, or correct this machine's clock", false);
    const advice = "set ca to the CA of the listener's certificate, which must name this host";
    return error(`${cause.message}; ${advice}`, false, Untrusted);
  }
  if (cause.code === 'EPROTO') return error('the TLS handshake failed; use http:// for a plaintext listener', false);
  return error(`${cause.code ?? cause.message}; check that the node runs, and that this is its listen.backend`, true);
}

/** The connection failed after the request may have been sent. */
export function lost(url: string, cause: unknown, isRead: boolean): KindredError {
  const advice = isRead
    ? 'if this persists, check the node, and that the URL has the scheme and port of its listen.backend'
    : 'the change may have taken effect, and the call is safe to repeat';
  const message = `the request to ${url} failed: ${messageOf(cause)}; ${advice}`;
  return new KindredError(isRead ? 'UNREACHABLE' : 'OUTCOME_UNKNOWN', message, { retryable: true, cause });
}
