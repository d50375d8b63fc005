// The bytes that devices sign and hash, as specified in docs/reference/encoding.md.
import { type Bytes, concat, EMPTY, sha256, utf8 } from './bytes.js';

/** Numbers and booleans are integers. `undefined` is an absent field. */
export type Field = Uint8Array | string | number | bigint | boolean | undefined;

function encodeField(field: Field): Uint8Array {
  if (field === undefined) return EMPTY;
  if (typeof field === 'string') return utf8(field);
  if (typeof field === 'object') return field;
  const integer = new Uint8Array(8);
  new DataView(integer.buffer).setBigUint64(0, BigInt(field));
  return integer;
}

export function canonical(tag: string, fields: Field[]): Bytes {
  return concat(
    [tag, ...fields].map(encodeField).flatMap((bytes) => {
      const length = new Uint8Array(4);
      new DataView(length.buffer).setUint32(0, bytes.length);
      return [length, bytes];
    }),
  );
}

export function argumentsHash(fields: Field[]): Promise<Bytes> {
  return sha256(canonical('kindred/arguments/v1', fields));
}

export interface ProofFields {
  account?: Uint8Array;
  session?: Uint8Array;
  requestId: Uint8Array;
  authEpoch?: bigint;
  nonce?: Uint8Array;
}

export async function proofBytes(cluster: Uint8Array, method: string, proof: ProofFields, args: Field[]) {
  const { account, session, requestId, authEpoch = 0n, nonce } = proof;
  const hash = await argumentsHash(args);
  return canonical('kindred/proof/v1', [cluster, method, account, session, requestId, authEpoch, hash, nonce]);
}

export interface ApprovalFields {
  account: Uint8Array;
  authEpoch: bigint;
  ticket: Uint8Array;
  deviceKeyHash: Uint8Array;
  replaces?: Uint8Array;
  approver: Uint8Array;
  envelopeHash: Uint8Array;
  lifetimeMs: bigint;
}

export function approvalOperation(approval: ApprovalFields): string {
  return approval.replaces ? 'link-replacing' : 'link';
}

export function approvalBytes(cluster: Uint8Array, approval: ApprovalFields): Bytes {
  const { account, authEpoch, ticket, deviceKeyHash, replaces, approver, envelopeHash, lifetimeMs } = approval;
  const fields = [account, authEpoch, ticket, deviceKeyHash, replaces, approver, envelopeHash, lifetimeMs];
  return canonical('kindred/approval/v1', [cluster, approvalOperation(approval), ...fields]);
}

/** The four digits that both screens show for a typed code. */
export async function matchNumber(deviceKey: Uint8Array, ticket: Uint8Array): Promise<string> {
  const hash = await sha256(canonical('kindred/number/v1', [deviceKey, ticket]));
  return (new DataView(hash.buffer).getBigUint64(0) % 10_000n).toString().padStart(4, '0');
}

interface Member {
  session: Uint8Array;
  seq: bigint;
  deviceKey: Uint8Array;
}

export interface ChangeFields {
  version: bigint;
  added: Member[];
  ended: { session?: Member; reason: number }[];
}

/** Their hash is the digest of the session set after the change. */
export function changeBytes(previousDigest: Uint8Array, { version, added, ended }: ChangeFields): Bytes {
  return canonical('kindred/change/v1', [
    previousDigest,
    version,
    ...added.flatMap(({ session, seq, deviceKey }) => ['+', session, seq, deviceKey]),
    ...ended.flatMap(({ session, reason }) => ['-', session?.session, session?.seq, reason]),
  ]);
}
