// Deliveries in the Standard Webhooks format.
import type { IncomingMessage, ServerResponse } from 'node:http';
import { Webhook, WebhookVerificationError } from 'standardwebhooks';
import { invalid } from '../errors.js';
import type { KindredEvent } from './backend/event-types.js';
import { readBody } from './body.js';
import { isObject, parseObject } from './json.js';
import { MESSAGE_BYTES_MAX, WEBHOOK_SECRET_BYTES_MIN } from './limits.js';
import type { Middleware } from './middleware.js';

const HEADERS = ['webhook-id', 'webhook-timestamp', 'webhook-signature'];
/** The library's limit for the age of a delivery. */
const TOLERANCE_S = 300;

/** A delivery's body exactly as it arrived. JSON that was parsed and serialized again may not match the signature. */
export type WebhookBody = string | Uint8Array | ArrayBuffer;

/** A delivery's headers, with `webhook-id`, `webhook-timestamp` and `webhook-signature` in any letter case. */
export type WebhookHeaders = Headers | Record<string, string | string[] | undefined>;

/** Handles a verified event. If it throws or rejects, the event is delivered again. */
export type WebhookHandler = (event: KindredEvent) => unknown;

/** The request is not a genuine and recent delivery. Answer it with 400. */
export class WebhookError extends Error {
  /** Identifies the class where `instanceof` fails, as with two copies of the SDK. */
  override readonly name = 'WebhookError';
}

/**
 * Returns a delivery's event, or throws a WebhookError. `secret` defaults to `KINDRED_WEBHOOK_SECRET`.
 *
 * It checks the signature, and that the timestamp is within 5 minutes of this machine's clock. It does not detect
 * repeats, or check the fields of `data`.
 *
 * @example
 * {@includeCode ../../examples/server.ts#verify}
 */
export function verifyWebhook(body: WebhookBody, headers: WebhookHeaders, secret?: string): KindredEvent {
  return verify(verifiers(secret), body instanceof ArrayBuffer ? new Uint8Array(body) : body, headers);
}

export function webhookMiddleware(handler: WebhookHandler, secret: string | undefined): Middleware {
  const webhooks = verifiers(secret);
  // An app whose secret is still a placeholder starts, and its deliveries fail.
  if (webhooks.length === 0) process.emitWarning(invalidSecret().message);
  async function receive(request: IncomingMessage & { body?: unknown }, response: ServerResponse): Promise<void> {
    const refuse = (status: number, text: string) =>
      void response.writeHead(status, { 'content-type': 'text/plain', connection: 'close' }).end(`${text}\n`);
    const body = request.readableEnded ? (request.body ?? null) : await readBody(request);
    if (body === undefined) return refuse(413, `the body is longer than ${MESSAGE_BYTES_MAX} bytes`);
    let event: KindredEvent;
    try {
      event = verify(webhooks, body, request.headers);
    } catch (error) {
      if (error instanceof WebhookError) return refuse(400, error.message);
      throw error;
    }
    await handler(event);
    response.writeHead(204).end();
  }
  // Express takes `next` without an error for success.
  return (request, response, next) =>
    void receive(request, response).catch((error: unknown) => next(error || new Error('the webhook handler failed')));
}

function verifiers(secret = process.env.KINDRED_WEBHOOK_SECRET ?? ''): Webhook[] {
  try {
    // The nodes' secret file may have comments.
    const secrets = secret.replace(/#.*/g, '').trim().split(/\s+/);
    const webhooks = secrets.map((each) => new Webhook(each));
    return webhooks.filter((_, at) => isLongEnough(secrets[at]!));
  } catch {
    throw invalidSecret();
  }
}

/** A label or a placeholder must not become a key that anyone can guess. */
function isLongEnough(secret: string): boolean {
  return Buffer.from(secret.replace(/^whsec_/, ''), 'base64').length >= WEBHOOK_SECRET_BYTES_MIN;
}

function invalidSecret(): Error {
  const form = `whsec_ and the base64 of at least ${WEBHOOK_SECRET_BYTES_MIN} bytes`;
  const expected = `the endpoint's secret, which is ${form}; \`kindred dev --webhook URL\` prints one`;
  return invalid('webhookSecret or KINDRED_WEBHOOK_SECRET', expected);
}

function verify(webhooks: Webhook[], body: unknown, headers: WebhookHeaders): KindredEvent {
  if (webhooks.length === 0) throw invalidSecret();
  if (typeof body !== 'string' && !(body instanceof Uint8Array)) {
    throw invalid('webhook body', 'the raw bytes; put the webhook route before body parsers such as express.json()');
  }
  const bytes = Buffer.from(body);
  const entries = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  const signed = entries.filter(([name, value]) => HEADERS.includes(name.toLowerCase()) && value !== undefined);
  const values = Object.fromEntries(signed.map(([name, value]) => [name.toLowerCase(), String(value)]));
  let cause: WebhookVerificationError | undefined;
  for (const webhook of webhooks) {
    try {
      webhook.verify(bytes, values, { jsonParse: false });
      return toEvent(bytes);
    } catch (error) {
      if (!(error instanceof WebhookVerificationError)) throw error;
      cause = error;
    }
  }
  const advice = adviceFor(Number(values['webhook-timestamp']));
  throw new WebhookError(`the webhook is not verified: ${cause?.message}; ${advice}`, { cause });
}

function adviceFor(sentS: number): string {
  const aheadS = Math.round(sentS - Date.now() / 1_000);
  if (!(Math.abs(aheadS) >= TOLERANCE_S)) return 'check the secret, and that the body is unchanged';
  const offset = `${Math.abs(aheadS)} s ${aheadS > 0 ? 'ahead of' : 'behind'} this machine's clock`;
  return `its timestamp is ${offset}, and the limit is ${TOLERANCE_S} s; check this clock and those of the nodes`;
}

function toEvent(body: Buffer): KindredEvent {
  const event = parseObject(body) ?? {};
  if (typeof event.id === 'string' && typeof event.type === 'string' && isObject(event.data)) {
    return event as KindredEvent;
  }
  throw new WebhookError('the webhook is not a Kindred event; do not share its secret with another sender');
}
