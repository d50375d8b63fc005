import { type DescMessage, fromBinary } from '@bufbuild/protobuf';
import { base64Decode } from '@bufbuild/protobuf/wire';
import { decodePercent } from '../encoding/bytes.js';
import { type ErrorReason, isNamed, KindredError } from '../errors.js';
import { ErrorInfoSchema, RetryInfoSchema, StatusSchema } from '../gen/google/rpc/error_details_pb.js';
import type { TombstoneSchema } from '../gen/kindred/session/v1/model_pb.js';
import { ReasonSchema, type Refusal } from '../gen/link/kindred/error/v1/error_pb.js';

export type TombstoneType = typeof TombstoneSchema;

/** The headers or the trailers of a response. */
export type StatusFields = Headers | Map<string, string>;

/** The usual proxies all accept a header of this size. */
const HEADER_BYTES_SAFE = 4_096;
/** A maintenance page may ask for an hour, and be gone in a minute. */
const PROXY_DELAY_MS_MAX = 10_000;

const TRANSIENT: ErrorReason[] = [
  'OUTCOME_UNKNOWN',
  'SHARD_UNAVAILABLE',
  'RATE_LIMITED',
  'OVERLOADED',
  'DISK_FULL',
  'ACCOUNT_MOVING',
  'NONCE_STALE',
];

export function isTransient(reason: ErrorReason): boolean {
  return TRANSIENT.includes(reason);
}

/** Whether admission control refused the call. */
export function isBusy({ reason }: { reason: ErrorReason }): boolean {
  return reason === 'RATE_LIMITED' || reason === 'OVERLOADED';
}

export function isOffline(): boolean {
  return (globalThis.navigator as Navigator | undefined)?.onLine === false;
}

/** `thrown` is the error of `fetch` or of reading its response. */
export function unreachable(url: string, detail: string, thrown?: unknown): KindredError {
  const code = systemCode(thrown);
  const advice = `no answer from the gateway at ${url} (${code ?? detail}); ${networkAdvice(code, thrown)}`;
  return new KindredError('UNREACHABLE', advice, { retryable: true, cause: thrown });
}

/** Node's `fetch` says only "fetch failed", and has the code in a nested cause. */
function systemCode(error: unknown, depth = 4): string | undefined {
  if (!error || depth === 0) return undefined;
  const { code, cause } = error as { code?: unknown; cause?: unknown };
  return typeof code === 'string' ? code : systemCode(cause, depth - 1);
}

function networkAdvice(code: string | undefined, cause: unknown): string {
  if (code === 'ECONNREFUSED') return 'nothing listens there; check the URL, and that the gateway is running';
  if (code === 'ENOTFOUND' || code === 'EAI_AGAIN') return 'its host name does not resolve; check the URL and DNS';
  if (code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID') {
    return "its certificate is not valid at this device's time; check the clock, or tell the gateway's operator";
  }
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') return 'its certificate is for another host name; check the URL';
  if (code?.startsWith('ERR_SSL_')) return 'the TLS handshake failed; check that this port serves https';
  if (code && /CERT|UNABLE_TO_VERIFY/.test(code)) {
    return 'its certificate is not trusted; for a private CA, set NODE_EXTRA_CA_CERTS';
  }
  if (isOffline()) return 'this device is offline; reconnect it';
  // A page cannot tell these causes apart. Its `fetch` throws a TypeError for each.
  if (isNamed(cause, 'TypeError') && typeof location !== 'undefined') {
    return "check the network, the URL, its certificate and its allowed origins; the browser's console names the cause";
  }
  return 'check the network and the URL, and try again';
}

/** A proxy's refusal of a request's size, which a retry cannot change. NGINX answers a long header with 400. */
export function tooLarge({ status }: Response, url: string, headers: Headers, body: Uint8Array) {
  const tokenBytes = headers.get('authorization')?.length ?? 0;
  if (status !== 413 && status !== 431 && !(status === 400 && tokenBytes > HEADER_BYTES_SAFE)) return undefined;
  const size = status === 413 ? `a body of ${body.length}` : `an Authorization header of ${tokenBytes}`;
  const cause = `the request, with ${size} bytes, is too large`;
  const advice = `${url} answered HTTP ${status}: ${cause}; shorten it, or raise the proxy's limit`;
  return new KindredError('UNREACHABLE', advice, { metadata: { http_status: String(status) } });
}

/** An HTTP response that is not the gateway's. The call is retried, because a proxy's fault may pass. */
export function fromIntermediary({ status, headers, redirected }: Response, url: string): KindredError {
  const type = /^[\w.+-]+\/[\w.+-]+/.exec(headers.get('content-type') ?? '')?.[0] ?? 'no content type';
  const cause = (): string => {
    if (status >= 500 && status !== 511) return 'a proxy cannot reach the gateway; try again later';
    if (status === 429) return 'a proxy limits the rate of requests; try again later';
    if ([401, 403, 407].includes(status)) return 'a proxy or firewall refuses the request; ask its operator';
    if (status === 511 || redirected) return 'the network may want you to sign in first; open any web page';
    return "check the URL, and that the site's proxy forwards /kindred. paths to the gateway";
  };
  const advice = `${url} answered HTTP ${status} (${type}) instead of gRPC-Web; ${cause()}`;
  const retryAfterMs = Math.min(Number(headers.get('retry-after')) * 1000, PROXY_DELAY_MS_MAX) || undefined;
  return new KindredError('UNREACHABLE', advice, {
    retryable: true,
    retryAfterMs,
    metadata: { http_status: String(status) },
  });
}

/** Decodes a gRPC status. One without Kindred's details came from a proxy or a broken connection. */
export function fromStatus(fields: StatusFields, url: string, tombstone?: TombstoneType): KindredError {
  const { message, details } = fromBinary(StatusSchema, base64Decode(fields.get('grpc-status-details-bin') ?? ''));
  const find = <D extends DescMessage>(type: D) =>
    details.filter(({ typeUrl }) => typeUrl.endsWith(`/${type.typeName}`)).map(({ value }) => fromBinary(type, value));
  const info = find(ErrorInfoSchema).find(({ domain }) => domain === 'kindred');
  if (!info) {
    const detail = decodePercent(fields.get('grpc-message') ?? '') || `gRPC status ${fields.get('grpc-status')}`;
    const advice = `a proxy or the gateway at ${url} failed the call (${detail}); try again later`;
    return new KindredError('UNREACHABLE', advice, { retryable: true });
  }
  const reason = info.reason as ErrorReason;
  const [retry] = find(RetryInfoSchema);
  const delay = retry?.retryDelay;
  return new KindredError(reason, message, {
    metadata: { ...info.metadata },
    retryable: retry !== undefined || isTransient(reason),
    retryAfterMs: delay && Number(delay.seconds) * 1000 + Math.round(delay.nanos / 1e6),
    tombstone: tombstone && find(tombstone)[0],
  });
}

export function fromRefusal({ reason, advice, metadata }: Refusal): KindredError {
  const name = (ReasonSchema.value[reason]?.name ?? 'REASON_UNSPECIFIED') as ErrorReason;
  return new KindredError(name, advice, { metadata: { ...metadata } });
}

/** Returns a field that a reply must have. */
export function required<T>(value: T | undefined, field: string): T {
  if (value !== undefined) return value;
  throw new KindredError('OUTCOME_UNKNOWN', `the reply has no ${field}; try again`, { retryable: true });
}
