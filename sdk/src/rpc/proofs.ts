import { create, type DescMethod, type MessageInitShape } from '@bufbuild/protobuf';
import { decodeBinaryHeader } from '@connectrpc/connect';
import { type DeviceKey, publicKeyOf, sign } from '../crypto/keys.js';
import { type Bytes, fromBase64url, fromHex, hex } from '../encoding/bytes.js';
import { type Field, proofBytes, type ProofFields } from '../encoding/canonical.js';
import { hasReason, KindredError } from '../errors.js';
import { Account } from '../gen/kindred/account/v1/account_pb.js';
import { type DeviceProof, DeviceProofSchema } from '../gen/kindred/session/v1/model_pb.js';
import type { Store } from '../storage/store.js';
import { type Call, type Gateway, methodName } from './gateway.js';
import { Nonces } from './nonces.js';

export type Signer = Omit<ProofFields, 'nonce'> & { key: DeviceKey };

export interface SignedRequest<M extends DescMethod> {
  /** Whose nonce the proof needs: an account's or a ticket's. */
  topic: string;
  /** Asked for each attempt. */
  signer(): Signer;
  args: Field[];
  /** `prove` signs the same request with another key. */
  message(
    proof: DeviceProof,
    prove: (signer: Signer) => Promise<DeviceProof>,
  ): MessageInitShape<M['input']> | Promise<MessageInitShape<M['input']>>;
  headers?: HeadersInit;
}

export function clusterMismatch(pinned: string, other: string): KindredError {
  const advice = `this device belongs to cluster ${pinned}, not ${other}; check the URL, or reset the device`;
  return new KindredError('CLUSTER_MISMATCH', advice, { metadata: { pinned, other } });
}

/** Signs device proofs, for one cluster only and with its latest nonces. */
export class Proofs {
  readonly #nonces = new Nonces<Uint8Array>();

  constructor(
    private readonly gateway: Gateway,
    private readonly store: Store,
    private readonly configuredCluster?: string,
  ) {}

  /** Returns the pinned cluster id, and pins the gateway's if there is none. */
  async cluster(signal: AbortSignal): Promise<Bytes> {
    const pinned = this.store.record.value.cluster;
    if (pinned) return fromHex(pinned);
    const seen = this.configuredCluster ?? (await this.#askCluster(signal));
    const record = await this.store.update((record) => (record.cluster ? record : { ...record, cluster: seen }));
    return fromHex(record.cluster ?? seen);
  }

  async #askCluster(signal: AbortSignal): Promise<string> {
    const call = { method: Account.method.getCluster, prepare: () => Promise.resolve({ message: {} }) };
    return hex((await this.gateway.unary(call, signal)).cluster);
  }

  call<M extends DescMethod>(method: M, request: SignedRequest<M>): Call<M> {
    return {
      method,
      prepare: async (signal) => {
        const cluster = await this.cluster(signal);
        const nonce = this.#nonces.get(request.topic);
        const prove = async ({ key, ...fields }: Signer) => {
          const bytes = await proofBytes(cluster, methodName(method), { ...fields, nonce }, request.args);
          const signature = await sign(key, bytes);
          return create(DeviceProofSchema, { ...fields, nonce, signature, deviceKey: publicKeyOf(key) });
        };
        return { message: await request.message(await prove(request.signer()), prove), headers: request.headers };
      },
      onHeaders: (headers) => {
        const nonce = headers.get('kindred-nonce-bin');
        if (nonce) this.#nonces.set(request.topic, decodeBinaryHeader(nonce));
      },
      repair: async (error, signal) => {
        if (error.reason === 'NONCE_STALE') {
          return this.#nonces.set(request.topic, fromBase64url(error.metadata.nonce ?? ''));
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
