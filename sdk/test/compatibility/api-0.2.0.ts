// Uses every export of @kindred/sdk 0.2.0 against `kindred dev --recovery-wait 10s`. Never edit this file.
//
// The literals name every option, and the shapes below repeat every field of a result. Each fails to compile after a
// change that would break a user's program. Reasons, causes and advice may gain values.
import assert from 'node:assert/strict';
import type * as sdk from '@kindred/sdk';
import { indexedDbStorage, Kindred, KindredError, memoryStorage, parseCode, parseQr, verify } from '@kindred/sdk';
import { fileStorage } from '@kindred/sdk/node';

type Description = { name: string; platform: string; appVersion: string };
type Role = 'primary' | 'companion';
type Party = 'source' | 'companion' | 'server';
type Incident = { id: string; region?: string; message: string };
type Attempt = {
  stage?: 'open' | 'scan' | 'approve' | 'link' | 'history' | 'session';
  region?: string;
  platform?: string;
  appVersion?: string;
  policyVersion?: number;
};
type Refusal = { scope?: string; policyVersion?: number; incident?: Incident };
type Failure = Refusal & { reason: string; advice: string; metadata: Record<string, string>; attempt?: Attempt };
type Session = { account: string; id: string; role: Role; ticket?: string; policyVersion?: number; envelope?: Uint8Array };
type Pairing = {
  method: 'qr' | 'code';
  step: 'opening' | 'offered' | 'scanned' | 'approved';
  account?: string;
  ticket?: string;
  qr?: string;
  code?: string;
  number?: string;
  contested: boolean;
  refreshAt?: number;
  expiresAt?: number;
};
type Device = Description & {
  id: string;
  role: Role;
  current: boolean;
  pinned: boolean;
  linkedAt: number;
  lastSeenAt: number;
  deviceKey: Uint8Array;
};
type LinkRequest = { ticket: string; device: Description; location: string; expiresAt: number };
type Recovery = { id: string; device: Description; endCompanions: boolean; readyAt: number; expiresAt: number };
type SignedOut = {
  account: string;
  reason: string;
  endedAt?: number;
  by: { kind: 'self' | 'device' | 'operator' | 'server'; id?: string; name?: string };
  message: string;
};
type State = {
  status: 'unlinked' | 'pairing' | 'recovering' | 'linked' | 'signed-out';
  connection: 'online' | 'reconnecting';
  pairing?: Pairing;
  failure?: Failure;
  busy?: Failure & { retryAt: number };
  session?: Session;
  devices: Device[];
  locked: boolean;
  linkRequest?: LinkRequest;
  recovery?: Recovery;
  signedOut?: SignedOut;
  clockAheadMs: number;
};
type Manifest = { chunks: number; totalBytes: number; references: Uint8Array[] };
type Stall = {
  owner: Party;
  nextStep: 'open-source-device' | 'open-companion-device' | 'wait-for-server';
  advice: string;
  silentMs: number;
};
type Handoff = {
  companion: string;
  source: string;
  attempt: number;
  state: 'unknown' | 'not-started' | 'transferring' | 'completed' | 'skipped' | 'failed' | 'expired';
  manifest: Manifest;
  chunksSent: number;
  chunksAcked: number;
  stall?: Stall;
  failedBy?: Party;
  failure?: string;
  heartbeatEveryMs: number;
};
type Evidence = Record<'dimension' | 'value', string> &
  Record<'attempts' | 'failures' | 'otherAttempts' | 'otherFailures' | 'score', number>;
type Report = { message: string; incidents: Incident[]; partial: boolean; clockAheadMs?: number };
type ServiceStatus = Report & { condition: 'operational' | 'degraded' | 'outage' | 'unknown' | 'unreachable' };
type Diagnosis = Report & { cause: string; subject?: string; advice: string[]; evidence: Evidence[]; source: 'server' | 'local' };
type Scanned = LinkRequest & { deviceKey: Uint8Array; number?: string; companions: number; companionLimit: number };
type Thrown = Error & Failure & { retryable: boolean; retryAfterMs?: number; tombstone?: object; diagnosis?: Promise<Diagnosis> };

/** Compiles if `Now` still has every field of `Then`, even the optional ones, with a type that fits. */
type Keeps<Then, Now extends Then & (keyof Then extends keyof Now ? unknown : never)> = Now;
export type Results = [
  Keeps<Description, sdk.DeviceDescription>,
  Keeps<Incident, sdk.Incident>,
  Keeps<Attempt, sdk.Attempt>,
  Keeps<Refusal, sdk.RefusalDetails>,
  Keeps<Failure, sdk.Failure>,
  Keeps<Failure & { retryAt: number }, sdk.Busy>,
  Keeps<Session, sdk.Session>,
  Keeps<Pairing, sdk.Pairing>,
  Keeps<Device, sdk.Device>,
  Keeps<LinkRequest, sdk.LinkRequest>,
  Keeps<Recovery, sdk.Recovery>,
  Keeps<SignedOut, sdk.SignedOut>,
  Keeps<State, sdk.State>,
  Keeps<{ change: State; connection: State['connection']; 'signed-out': SignedOut }, sdk.Events>,
  Keeps<Manifest, sdk.Manifest>,
  Keeps<Stall, sdk.Stall>,
  Keeps<Handoff, sdk.HandoffStatus>,
  Keeps<Evidence, sdk.Evidence>,
  Keeps<ServiceStatus, sdk.ServiceStatus>,
  Keeps<Diagnosis, sdk.Diagnosis>,
  Keeps<Scanned, sdk.ScannedRequest>,
  Keeps<{ id: string; policyVersion?: number }, sdk.Receipt>,
  Keeps<Thrown, KindredError>,
  Keeps<Role, sdk.Role>,
  Keeps<Party, sdk.HandoffParty>,
  Keeps<Handoff['state'], sdk.HandoffState>,
  Keeps<State['connection'], sdk.Connection>,
  Keeps<NonNullable<Attempt['stage']>, sdk.Stage>,
];
export type Names = [sdk.Cause, sdk.Advice, sdk.EndReason, sdk.Handoffs, typeof indexedDbStorage];
export const localReasons: (sdk.LocalReason & sdk.ErrorReason)[] = [
  'UNREACHABLE', 'TIMED_OUT', 'CLOSED', 'NOT_LINKED', 'ALREADY_LINKED', 'CLUSTER_MISMATCH', 'STORAGE_FAILED',
  'UNSUPPORTED', 'RECOVERY_OBJECTED', 'RECOVERY_ENDED',
];

const call: sdk.CallOptions = { signal: new AbortController().signal, timeoutMs: 100_000 };
const bytes = Uint8Array.of(1, 2, 3);

function ownStorage(name: string): sdk.KindredStorage {
  const values = new Map<'device' | 'token', string>();
  return {
    name,
    jsonOnly: true,
    open: async () => {},
    close: async () => {},
    get: async (key: sdk.StorageKey) => (values.has(key) ? JSON.parse(values.get(key)!) : undefined),
    set: async (key, value) => void (value === undefined ? values.delete(key) : values.set(key, JSON.stringify(value))),
  };
}

function until(client: Kindred, isWanted: (state: State) => unknown): Promise<void> {
  return new Promise((resolve) => {
    const off: () => void = client.on('change', (state) => isWanted(state) && (off(), resolve()));
    if (isWanted(client.state)) resolve();
  });
}

async function link(phone: Kindred, companion: Kindred): Promise<Session> {
  let options!: sdk.LinkOptions;
  const text = new Promise<string>((resolve) => {
    const onQr = (payload: string, _: Pairing) => resolve(payload);
    options = { ...call, account: undefined, device: { name: 'laptop' }, onQr, onCode: onQr, onNumber: onQr };
  });
  const linked = companion.link(options);
  const qr: sdk.Qr | undefined = parseQr(await text);
  assert.ok(qr);
  const approval: sdk.ApproveOptions = { ...call, envelope: bytes, replaces: undefined };
  const receipt = await (await phone.scan(await text, call)).approve(approval);
  assert.equal((await linked).id, receipt.id);
  return linked;
}

async function handoffs(phone: Kindred, laptop: Kindred, tablet: Kindred): Promise<void> {
  const moved: number[] = [];
  const move: sdk.ChunkCallback = (index: number, _: Handoff, __: AbortSignal) => moved.push(index);
  const transfer: sdk.TransferOptions = { ...call, onProgress: (_: Handoff) => {}, onStall: (_?: Stall) => {} };
  const timeouts: sdk.HandoffTimeouts = { firstHeartbeatMs: 60_000, stallMs: 60_000, totalMs: 600_000 };
  const manifest = { chunks: 1, totalBytes: 3, references: [bytes] };
  const send: sdk.SendOptions = { ...transfer, manifest, timeouts, sendChunk: move };
  const receive: sdk.ReceiveOptions = { ...transfer, receiveChunk: move };
  const id = laptop.state.session!.id;
  const ends: Handoff[] = await Promise.all([phone.handoff.send(id, send), laptop.handoff.receive(receive)]);
  assert.deepEqual([ends.map(({ state }) => state), moved], [['completed', 'completed'], [0, 0]]);
  for await (const status of phone.handoff.watch(id, call)) assert.equal(status.state, 'completed');
  assert.deepEqual((await phone.handoff.pending(call)).filter(({ companion }) => companion === id), []);
  assert.equal((await tablet.handoff.skip(call)).state, 'skipped');
  const _fail: (id: string, failure: string, options: sdk.CallOptions) => Promise<Handoff> = phone.handoff.fail;
}

async function credentials(laptop: Kindred, url: string): Promise<void> {
  const token: string = await laptop.token(call);
  const headers: sdk.AuthorizationHeaders = await laptop.authorize('GET', new URL(url), { ...call, nonce: null });
  assert.equal(new Headers({ ...headers }).get('authorization'), `DPoP ${token}`);
  const _fetch: (input: string | URL | Request, init?: RequestInit) => Promise<Response> = laptop.fetch;
  const key: Uint8Array | undefined = laptop.deviceKey;
  assert.equal(await verify(key!, 'greeting', bytes, await laptop.sign('greeting', bytes)), true);
  const algorithm: sdk.Algorithm = 'Ed25519';
  await laptop.rotateKey({ ...call, algorithm });
  assert.equal(laptop.deviceKey!.length, 32);
  assert.deepEqual(laptop.state.session!.envelope, bytes);
  await laptop.forgetEnvelope();
}

async function diagnosis(stranger: Kindred): Promise<void> {
  const error = await stranger.token().catch((error: unknown) => error);
  assert.ok(error instanceof KindredError && error.reason === 'NOT_LINKED' && !error.retryable);
  assert.equal(new KindredError('CLOSED', 'advice', { retryable: true }).advice, 'advice');
  const attempt: sdk.Attempt = { stage: 'open', region: 'boston', platform: 'web', appVersion: '1', policyVersion: 0 };
  const symptom: sdk.Symptom = { reason: 'TIMED_OUT', metadata: {}, attempt };
  const options: sdk.DiagnoseOptions = { ...call, ...attempt };
  assert.ok((await stranger.diagnose(symptom, options)).message);
  assert.ok((await stranger.status(call)).message);
  assert.equal(await stranger.cancelLink(call), undefined);
  assert.ok(parseCode('bcdf ghjk'));
}

async function objectedRecovery(phone: Kindred, stranger: Kindred, account: string): Promise<void> {
  const options: sdk.RecoverOptions = { ...call, account, ownerToken: undefined, device: {}, endCompanions: false };
  const recovering = stranger.recover(options).catch((error: KindredError) => error.reason);
  await until(stranger, (state) => state.status === 'recovering');
  assert.equal(await phone.objectToRecovery(call), true);
  assert.equal(await recovering, 'RECOVERY_OBJECTED');
  const _confirm: (incident: string, options: sdk.CallOptions) => Promise<void> = stranger.confirmRecovery;
  await stranger.abandonRecovery(call);
}

export async function run(url: string, account: string, directory: string): Promise<void> {
  const device: sdk.DeviceDescription = { name: 'phone', platform: 'android', appVersion: '1.0' };
  const base: sdk.KindredOptions = { url, device, algorithm: 'P-256', clusterId: undefined, timeoutMs: 100_000 };
  const storages = [fileStorage(directory), ownStorage(account), memoryStorage(), memoryStorage()];
  const clients = await Promise.all(storages.map((storage) => Kindred.open({ ...base, storage })));
  const [phone, laptop, tablet, stranger] = clients as [Kindred, Kindred, Kindred, Kindred];
  try {
    const registration: sdk.RegisterOptions = { ...call, account, ownerToken: undefined, device };
    assert.equal((await phone.register(registration)).role, 'primary');
    await phone.setLimit(3, call);
    const [first, second] = [await link(phone, laptop), await link(phone, tablet)];
    await phone.pin(first.id, true, call);
    const devices: Device[] = await phone.listDevices(call);
    assert.deepEqual(devices.filter(({ pinned }) => pinned).map(({ id }) => id), [first.id]);
    await handoffs(phone, laptop, tablet);
    await credentials(laptop, url);
    await diagnosis(stranger);
    await objectedRecovery(phone, stranger, account);

    tablet.on('connection', (_: 'online' | 'reconnecting') => {});
    const signedOut = new Promise<SignedOut>((resolve) => tablet.on('signed-out', resolve));
    const unlinked: 'ended' | 'suspended' = await phone.unlink(second.id, call);
    assert.deepEqual([unlinked, (await signedOut).reason], ['ended', 'USER_UNLINKED_FROM_PRIMARY']);
    await tablet.reset(call);
    await laptop.signOut(call);
    assert.deepEqual([tablet.state.status, laptop.state.status], ['unlinked', 'signed-out']);
    const confirm: sdk.ConfirmOptions = { ...call, confirmIncident: undefined };
    await phone.unlinkOthers(confirm);
    await phone.deleteAccount(call);
    await until(phone, (state) => state.status === 'signed-out');
  } finally {
    await Promise.all(clients.map((client) => client.close()));
  }
}
