import { abandonable, Scope } from './concurrency/abort.js';
import { Observable } from './concurrency/observable.js';
import { type DeviceKey, generateKey, handleOf, PARAMETERS, type Sign, sign } from './crypto/keys.js';
import type { SignerKeys } from './crypto/signer.js';
import { hex, parseId } from './encoding/bytes.js';
import type { keepLinkExtras } from './enrollment/link-extras.js';
import { explainTimeout, hasReason, invalid, KindredError, type Retrying } from './errors.js';
import { CALL_TIMEOUT_MS } from './limits.js';
import { checkPlatform } from './platform.js';
import { Gateway } from './rpc/gateway.js';
import { Nonces } from './rpc/nonces.js';
import { clusterMismatch, Proofs } from './rpc/proofs.js';
import type { TombstoneType } from './rpc/status.js';
import type { diagnose } from './status/diagnose.js';
import type { status } from './status/summary.js';
import { indexedDbStorage } from './storage/indexed-db.js';
import { type LinkedPhase, phaseId } from './storage/record.js';
import { Store } from './storage/store.js';
import type { CallOptions, Connection, Failure, Fetch, KindredOptions } from './types.js';
import type { LinkRequest, Pairing } from './types.js';

/** What the leading tab knows from its streams. It is sent to the other tabs and never stored. */
export interface LiveState {
  /** The pairing, recovery or session that it describes. */
  phaseId?: string;
  connection: Connection;
  failure?: Failure;
  /** The transient failure that the background work is retrying. */
  retrying?: Retrying;
  pairing?: Pairing;
  /** The pairing's code is shown, but its watch has never started. */
  isUnwatched?: boolean;
  linkRequest?: LinkRequest;
}

export type Publish = (change: Partial<LiveState>) => void;

/** The code that a login page loads late or never, and that shared modules therefore must not import. */
export interface Parts {
  diagnose: typeof diagnose;
  status: typeof status;
  keepLinkExtras: (...args: Parameters<typeof keepLinkExtras>) => Promise<Partial<LinkedPhase> | undefined>;
  /** Asks the cluster about the stored session. Without one it returns nothing, so that `link` starts at once. */
  beforeLink?: (ctx: Context, options: CallOptions, signal: AbortSignal) => Promise<void> | undefined;
  signerKeys?: SignerKeys;
  tombstone?: TombstoneType;
  /** Wraps the `fetch` that reaches the gateway. */
  wrapFetch: (gateway: URL, send: Fetch, options: KindredOptions) => Fetch;
}

/** What all parts of one client share. */
export class Context {
  readonly live = new Observable<LiveState>({ connection: 'online' });
  /** Those of the app's own servers, by origin. The gateway may share an origin with one, but has its own nonce. */
  readonly dpopNonces = new Nonces<string>();
  /** The encoded ListSessionsReply that came with a link, until the session's watch starts. It may be empty. */
  firstListing?: { session: string; listing: Uint8Array };
  readonly proofs: Proofs;

  private constructor(
    readonly options: KindredOptions,
    readonly parts: Parts,
    readonly fetch: Fetch,
    readonly gateway: Gateway,
    readonly store: Store,
    readonly lifetime: Scope,
    cluster?: string,
  ) {
    this.proofs = new Proofs(gateway, store, this.sign, cluster);
    parts.signerKeys?.follow(store, lifetime.signal);
  }

  static async open(options: KindredOptions, parts: Parts): Promise<Context> {
    checkPlatform(options);
    if (options.fetch && typeof options.fetch !== 'function') throw invalid('fetch', 'a function');
    // A browser's `fetch` throws if it is called as the method of another object.
    const send: Fetch = (input, init) => (options.fetch ?? fetch)(input, init);
    const url = parseUrl(options.url, 'url');
    const gateway = new Gateway(url, parts.wrapFetch(url, send, options), parts.tombstone);
    const cluster = options.clusterId === undefined ? undefined : hex(parseId(options.clusterId, 'clusterId'));
    if (!Object.hasOwn(PARAMETERS, options.algorithm ?? 'P-256')) throw invalid('algorithm', "'P-256' or 'Ed25519'");
    checkTimeout(options.timeoutMs);
    const lifetime = new Scope([], Infinity, () => parts.signerKeys?.waitedMs ?? 0);
    const opening = Store.open(options.storage ?? indexedDbStorage(), lifetime.signal);
    const store = await new Scope([], options.timeoutMs ?? CALL_TIMEOUT_MS)
      .run((signal) => abandonable(signal, () => opening))
      .catch((error: unknown) => {
        lifetime.end(error);
        opening.then((store) => store.close()).catch(() => {});
        if (!hasReason(error, 'TIMED_OUT')) throw error;
        const advice = 'the storage did not answer in time; close the other tabs of this site, and try again';
        throw new KindredError('STORAGE_FAILED', advice, { retryable: true });
      });
    const pinned = store.record.value.cluster;
    if (cluster && pinned && cluster !== pinned) {
      await store.close();
      throw clusterMismatch(pinned, cluster);
    }
    return new Context(options, parts, send, gateway, store, lifetime, cluster);
  }

  get timeoutMs(): number {
    return this.options.timeoutMs ?? CALL_TIMEOUT_MS;
  }

  /** The latest failure that this tab's calls, or else the leading tab's work, are retrying. */
  get retrying(): Retrying | undefined {
    const live = this.live.value;
    const isCurrent = live.phaseId === phaseId(this.store.record.value);
    return this.gateway.retrying.value.at(-1) ?? (isCurrent ? live.retrying : undefined);
  }

  /** Ends with the caller's signal, the deadline or the client. */
  scope({ signal, timeoutMs }: CallOptions = {}, defaultTimeoutMs = this.timeoutMs): Scope {
    checkTimeout(timeoutMs);
    return new Scope([this.lifetime.signal, signal], timeoutMs ?? defaultTimeoutMs);
  }

  /** Runs a public call that has the default deadline. */
  async run<T>(options: CallOptions | undefined, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    return this.#within(this.scope(options), work);
  }

  /** Runs a public call that waits for a person or another device, and so has no default deadline. */
  async wait<T>(options: CallOptions | undefined, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    return this.#within(this.scope(options, Infinity), work);
  }

  /** A call that only waits, for a lock or for the background work, has no failure of its own to report. */
  async #within<T>(scope: Scope, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    try {
      return await scope.run((signal) => abandonable(signal, work));
    } catch (error) {
      throw explainTimeout(error, this.retrying);
    }
  }

  generateKey(algorithm = this.options.algorithm ?? 'P-256'): Promise<DeviceKey> {
    const held = this.parts.signerKeys?.generate(algorithm, this.lifetime.signal);
    return held ?? generateKey(algorithm, this.store.storage.jsonOnly);
  }

  /** A key that was stored before the app had a signer stays in use until it is rotated. */
  readonly sign: Sign = (key, bytes, purpose, signal) => {
    const handle = handleOf(key);
    return (handle ? this.parts.signerKeys?.sign(key, handle, bytes, purpose, signal) : undefined) ?? sign(key, bytes);
  };

  get key(): DeviceKey {
    const { key } = this.store.record.value;
    if (!key) throw new KindredError('NOT_LINKED', 'this device has no key yet; call link or signIn first');
    return key;
  }
}

function checkTimeout(timeoutMs: number | undefined): void {
  if (timeoutMs !== undefined && !(timeoutMs > 0)) throw invalid('timeoutMs', 'a positive number');
}

/** In a browser, the URL may be relative to the page. */
export function parseUrl(url: string | URL, field: string): URL {
  const base = (globalThis.location as Location | undefined)?.href;
  try {
    const parsed = new URL(String(url), base);
    if (url !== undefined && ['http:', 'https:'].includes(parsed.protocol)) return parsed;
  } catch {
    // Reported below.
  }
  throw invalid(field, 'an http or https URL, such as http://localhost:7480');
}
