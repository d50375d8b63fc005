import { create, type DescMethod, type MessageInitShape } from '@bufbuild/protobuf';
import { base64Decode } from '@bufbuild/protobuf/wire';
import { Scope } from '../concurrency/abort.js';
import { type DeviceKey, publicKeyOf, type Sign } from '../crypto/keys.js';
import { type Bytes, fromBase64url, fromHex, hex } from '../encoding/bytes.js';
import { type Field, proofBytes, type ProofFields } from '../encoding/canonical.js';
import { hasReason, KindredError } from '../errors.js';
import { Account } from '../gen/link/kindred/account/v1/account_pb.js';
import { type DeviceProof, DeviceProofSchema } from '../gen/link/kindred/session/v1/model_pb.js';
import { Nonces as NonceService } from '../gen/link/kindred/session/v1/nonces_pb.js';
import { NONCE_AGE_MS_MAX, NONCE_TIMEOUT_MS, NONCES_UNSUPPORTED_MS } from '../limits.js';
import type { Store } from '../storage/store.js';
import type { Call, Gateway } from './gateway.js';
import { methodName } from './grpc-web.js';
import { Nonces } from './nonces.js';

export type Prover = Omit<ProofFields, 'nonce'> & { key: DeviceKey };

export interface SignedRequest<M extends DescMethod> {
  /** Whose nonce the proof needs: an account's or a ticket's. */
  topic: string;
  /** The ticket that the call is about. Otherwise it is about the signer's account, or else opens a ticket. */
  ticket?: Uint8Array;
  /** The account's home region, if known. */
  homeRegion?: string;
  nonceAgeMsMax?: number;
  /** Asked for each attempt. */
  signer(): Prover;
  args: Field[];
  /** `prove` signs the same request with another key. */
  message(
    proof: DeviceProof,
    prove: (signer: Prover) => Promise<DeviceProof>,
  ): MessageInitShape<M['input']> | Promise<MessageInitShape<M['input']>>;
  headers?: HeadersInit;
}

export function clusterMismatch(pinned: string, other: string): KindredError {
  const advice =
    `this device belongs to cluster ${pinned}, not ${other}; ` +
    'check `url` and `clusterId`; keep the session, or reset if its cluster is gone';
  return new KindredError('CLUSTER_MISMATCH', advice, { metadata: { pinned, other } });
}

/** Signs device proofs, for one cluster only and with its latest nonces. */
export class Proofs {
  readonly #nonces = new Nonces<{ nonce: Uint8Array; receivedAt: number }>();
  #unsupportedUntil = 0;

  constructor(
    private readonly gateway: Gateway,
    private readonly store: Store,
    private readonly sign: Sign,
    private readonly configuredCluster?: string,
  ) {}

  /** Returns the pinned cluster id, and pins the gateway's if there is none. `offered` saves asking for that. */
  async cluster(signal: AbortSignal, offered?: string): Promise<Bytes> {
    const pinned = this.store.record.value.cluster;
    if (pinned) return fromHex(pinned);
    const seen = this.configuredCluster ?? offered ?? (await this.#askCluster(signal));
    const record = await this.store.update((record) => (record.cluster ? record : { ...record, cluster: seen }));
    return fromHex(record.cluster ?? seen);
  }

  async #askCluster(signal: AbortSignal): Promise<string> {
    const call = { method: Account.method.getCluster, prepare: () => Promise.resolve({ message: {} }) };
    return hex((await this.gateway.unary(call, signal)).cluster);
  }

  /** Keeps a nonce for the next proof about `topic`. Returns whether there was one. */
  keepNonce(topic: string, nonce: Uint8Array | undefined): boolean {
    return !!nonce?.length && this.#nonces.set(topic, { nonce, receivedAt: Date.now() });
  }

  /** Fetches a nonce unless there is a recent one. Returns false on failure; NONCE_STALE then brings the nonce. */
  async #prepareNonce(request: Omit<SignedRequest<DescMethod>, 'message'>, signal: AbortSignal): Promise<boolean> {
    const { topic, ticket, homeRegion, nonceAgeMsMax = NONCE_AGE_MS_MAX } = request;
    const ageMs = Date.now() - (this.#nonces.get(topic)?.receivedAt ?? -Infinity);
    if (ageMs < nonceAgeMsMax || performance.now() < this.#unsupportedUntil) return true;
    const { account, key } = request.signer();
    const subject = ticket
      ? { case: 'ticket' as const, value: ticket }
      : { case: account ? ('account' as const) : ('deviceKey' as const), value: account ?? publicKeyOf(key) };
    try {
      const { nonce, cluster } = await new Scope([signal], NONCE_TIMEOUT_MS).run((signal) =>
        this.gateway.once(NonceService.method.getNonce, { subject, homeRegion }, signal),
      );
      await this.cluster(signal, hex(cluster));
      return this.keepNonce(topic, nonce);
    } catch (error) {
      // The gateway's allow list omits the method.
      if (hasReason(error, 'CALLER_NOT_ALLOWED')) this.#unsupportedUntil = performance.now() + NONCES_UNSUPPORTED_MS;
      return false;
    }
  }

  call<M extends DescMethod>(method: M, request: SignedRequest<M>): Call<M> {
    // After a failure, the retries of this call must not double the load on a gateway that is in trouble.
    let mayFetchNonce = true;
    return {
      method,
      prepare: async (signal) => {
        // A nonce comes with the cluster id. If that fails, GetCluster waits for the gateway before the second try.
        if (!this.store.record.value.cluster && !this.configuredCluster) await this.#prepareNonce(request, signal);
        const cluster = await this.cluster(signal);
        mayFetchNonce &&= await this.#prepareNonce(request, signal);
        const nonce = this.#nonces.get(request.topic)?.nonce;
        const prove = async ({ key, ...fields }: Prover) => {
          const bytes = await proofBytes(cluster, methodName(method), { ...fields, nonce }, request.args);
          const signature = await this.sign(key, bytes, method.name, signal);
          return create(DeviceProofSchema, { ...fields, nonce, signature, deviceKey: publicKeyOf(key) });
        };
        return { message: await request.message(await prove(request.signer()), prove), headers: request.headers };
      },
      onHeaders: (headers) => {
        const nonce = headers.get('kindred-nonce-bin');
        if (nonce) this.keepNonce(request.topic, base64Decode(nonce));
        mayFetchNonce = true;
      },
      repair: async (error, signal) => {
        if (error.reason === 'NONCE_STALE') {
          return this.keepNonce(request.topic, fromBase64url(error.metadata.nonce ?? ''));
        }
        await this.#explainIfOtherCluster(error, signal);
        return false;
      },
    };
  }

  /** Another cluster refuses this device's calls with reasons that would mislead. */
  async #explainIfOtherCluster(error: KindredError, signal: AbortSignal): Promise<void> {
    if (error.metadata.credential) return;
    if (!hasReason(error, 'PROOF_INVALID', 'ACCOUNT_NOT_FOUND', 'SESSION_UNKNOWN', 'TICKET_NOT_FOUND')) return;
    const [pinned, seen] = [hex(await this.cluster(signal)), await this.#askCluster(signal)];
    if (pinned !== seen) throw clusterMismatch(pinned, seen);
  }
}
