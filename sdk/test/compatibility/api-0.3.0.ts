// Uses what @kindred/sdk 0.3.0 added to 0.2.0, against `kindred dev`. Never edit this file.
//
// As in api-0.2.0.ts, the literals name every option, and the shapes repeat every field of a result.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import type * as sdk from '@kindred/sdk';
import type * as element from '@kindred/sdk/element';
import type * as link from '@kindred/sdk/link';
import { LinkClient } from '@kindred/sdk/link';
import type * as native from '@kindred/sdk/native';
import { keyValueStorage, Kindred, memoryStorage, softwareSigner } from '@kindred/sdk/native';
import type * as backend from '@kindred/sdk/server';
import { createKindredServer, KindredError, verifyWebhook, WebhookError } from '@kindred/sdk/server';
import { openWebSocket, type WebSocketOptions } from '@kindred/sdk/websocket';
import { Webhook } from 'standardwebhooks';
import { WebSocket, WebSocketServer } from 'ws';

type Role = 'primary' | 'companion';
type Device = { name: string; platform: string; app_version: string };
type Member = Device & { id: string; role: Role };
type Actor =
  | { type: 'session'; id: string }
  | { type: 'backend'; name: string; reason: string }
  | { type: 'operator'; name: string };
type OfAccount = { account: string; account_hex?: string; sequence: number };
type Membership = OfAccount & { set_version: number };
type EventData = {
  'account.registered': Membership & { session: Member };
  'account.deleted': Membership & { actor: Actor };
  'session.linked': Membership & { session: Member; approver: string | null };
  'session.ended': Membership & { session: Member; reason: string; actor: Actor };
  'primary.replaced': Membership & { session: Member };
  'recovery.started': OfAccount & { recovery: string; device: Device; end_companions: boolean; wait_ms: number };
  'recovery.cancelled': OfAccount & { recovery: string; actor: Actor };
  'link.requested': OfAccount & { device: Device; location: string };
  'handoff.stalled': OfAccount & { session_id: string; side: 'source' | 'companion' };
  'events.gap': { reason: 'expired' | 'rolled_back' };
};
type Listed = sdk.DeviceDescription & { id: string; role: Role; linkedAtMs: number; lastSeenAtMs: number };
type TextKey =
  | 'opening' | 'qrTitle' | 'qrText' | 'qrLabel' | 'changesIn' | 'expiresIn' | 'useQr' | 'useCode' | 'accountTitle'
  | 'accountText' | 'accountLabel' | 'accountInvalid' | 'getCode' | 'codeTitle' | 'codeText' | 'codeLabel'
  | 'scannedTitle' | 'scannedText' | 'numberText' | 'numberLabel' | 'contested' | 'cancel' | 'approvedTitle'
  | 'approvedText' | 'linkedTitle' | 'linkedText' | 'unlinkedTitle' | 'newCode' | 'retry' | 'reload' | 'reset'
  | 'reconnecting' | 'noReload' | 'retryIn' | 'busy' | 'busy.address' | 'busy.account' | 'busy.device' | 'failedTitle'
  | 'qrOffTitle' | 'codeOffTitle' | 'methodOffText' | 'title.TICKET_EXPIRED' | 'advice.TICKET_EXPIRED'
  | 'title.TICKET_DENIED' | 'advice.TICKET_DENIED' | 'advice.TICKET_CANCELLED' | 'advice.TICKET_LOCKED'
  | 'advice.COMPANION_LIMIT_REACHED' | 'title.CLIENT_OUTDATED' | 'advice.CLIENT_OUTDATED' | 'title.CLUSTER_MISMATCH'
  | 'advice.CLUSTER_MISMATCH' | 'diagnosisTitle' | 'checking' | 'cause.LOCAL_CLOCK' | 'cause.LOCAL_NETWORK'
  | 'cause.LOCAL_STATE' | 'cause.APP_VERSION' | 'cause.APP_VERSION.approver' | 'cause.PLATFORM'
  | 'cause.PLATFORM.approver' | 'cause.REGION' | 'cause.ROLLOUT' | 'cause.ACCOUNT' | 'cause.SERVER' | 'cause.UNKNOWN'
  | 'step.KEEP_SESSION' | 'step.RENEW' | 'step.UPDATE' | 'step.UPDATE.approver' | 'step.WAIT' | 'step.SWITCH_NETWORK'
  | 'step.RELINK' | 'figures' | 'evidence' | 'evidenceElsewhere' | 'group.all' | 'group.region' | 'group.home_region'
  | 'group.platform' | 'group.app_version' | 'group.approver_platform' | 'group.approver_app_version'
  | 'group.policy_version' | 'clockRight' | 'clockAhead' | 'clockBehind' | 'noFigures' | 'partialFigures';

/** Compiles if `Now` still has every field of `Then`, even the optional ones, with a type that fits. */
type Keeps<Then, Now extends Then & (keyof Then extends keyof Now ? unknown : never)> = Now;
export type Results = [
  Keeps<{ message: string; status: sdk.ServiceStatus }, sdk.SignOutWarning>,
  Keeps<{ homeRegion?: string; approverPlatform?: string; approverAppVersion?: string }, sdk.Attempt>,
  Keeps<{ device?: 'companion' | 'approver' }, sdk.Diagnosis>,
  Keeps<{ context?: sdk.RequestContext; lookalikes?: sdk.Device[] }, sdk.ScannedRequest>,
  Keeps<{ sameNetwork?: boolean; place?: string; approverPlace?: string; origin?: string }, sdk.RequestContext>,
  Keeps<{ checkCode: string }, sdk.Recovery>,
  Keeps<{ algorithm: sdk.Algorithm; purpose: string; signal: AbortSignal }, sdk.SignRequest>,
  Keeps<Pick<typeof sdk, 'KindredError' | 'indexedDbStorage'>, typeof link>,
  Keeps<typeof sdk, typeof native>,
  Keeps<Pick<Kindred, 'state' | 'on' | 'link' | 'cancelLink' | 'reset' | 'diagnose' | 'close'>, LinkClient>,
  Keeps<Record<TextKey, string>, typeof element.TEXTS>,
  Keeps<{ account: string; id: string; role: Role | undefined }, backend.Session>,
  Keeps<{ kindred?: backend.Session }, Express.Request>,
  Keeps<Listed, backend.ListedSession>,
  Keeps<{ locked: boolean; sessions: Listed[] }, backend.AccountSessions>,
  Keeps<{ sessions: string[] }, backend.EndedSessions>,
  Keeps<{ cursor: string | undefined }, backend.EventStream>,
  Keeps<{ id: string; type: string; timestamp: string }, backend.KindredEvent>,
  Keeps<Role, backend.Role>,
  Keeps<Device, backend.EventDevice>,
  Keeps<Member, backend.EventSession>,
  Keeps<Actor, backend.EventActor>,
  Keeps<OfAccount, backend.AccountEventData>,
  Keeps<Membership, backend.MembershipEventData>,
  Keeps<EventData, backend.EventData>,
];
export type Names = [link.KindredStorage, link.StorageKey, link.Diagnosis, link.State, native.KeyValueStore];
export const reason: link.LocalReason & link.ErrorReason & backend.ErrorReason = 'SIGNER_FAILED';
export const encodings: sdk.Encoded[] = [new Uint8Array(), new ArrayBuffer(0), [0], ''];
const publicKey: sdk.PublicKey = { kty: '', x: '', y: '' };
export const ownSigner: sdk.Signer = {
  create: async (handle: string, _: sdk.Algorithm) => ({ publicKey, handle }),
  sign: (_: string, bytes: Uint8Array, __: sdk.SignRequest) => bytes,
  delete: (_: string) => {},
};

/** Only compiled, because it needs a browser. */
export function page(module: typeof element, client: LinkClient | Kindred, diagnosis: Promise<sdk.Diagnosis>): void {
  const texts: element.Texts = { qrTitle: module.browserName(), 'advice.RATE_LIMITED': '' };
  const login: element.KindredLinkElement = document.createElement('kindred-link');
  login.client = client satisfies element.Client;
  login.texts = texts;
  login.addEventListener('kindred-linked', (event) => event.detail satisfies sdk.Session);
  login.addEventListener('kindred-failed', (event) => event.detail satisfies sdk.Failure);
  const explanation: element.KindredDiagnosisElement = document.createElement('kindred-diagnosis');
  explanation.diagnosis = diagnosis;
  explanation.texts = texts;
}

const call: sdk.CallOptions = { signal: new AbortController().signal, timeoutMs: 100_000 };
const SECRET = `whsec_${btoa('a secret of 24 bytes or more')}`;

function openPhone(url: string, name: string): Promise<Kindred> {
  const items = new Map<string, string>();
  const store: native.SecretStore = {
    getItem: async (key) => items.get(key) ?? null,
    setItem: (key, value) => items.set(key, value),
    removeItem: (key) => items.delete(key),
  };
  const ownFetch: sdk.Fetch = (input, init) => fetch(input, init);
  return Kindred.open({ url, storage: keyValueStorage(store, name), signer: softwareSigner(store), fetch: ownFetch });
}

async function linkPage(phone: Kindred, login: LinkClient): Promise<string> {
  let linked!: Promise<link.Session>;
  const request = await phone.scan(await new Promise<string>((onQr) => (linked = login.link({ ...call, onQr }))));
  assert.equal(request.context?.sameNetwork, true);
  await request.approve();
  return (await linked).id;
}

async function checkRequests(server: backend.KindredServer, phone: Kindred, account: string): Promise<void> {
  const check: backend.Middleware = server.express();
  const http = createServer((request, response) =>
    check(request, response, () => response.end((request as Express.Request).kindred?.account)),
  );
  new WebSocketServer({ server: http }).on('connection', async (socket: backend.ServerSocket, request) => {
    socket.send(String((await server.webSocket(socket, request))?.role));
  });
  await once(http.listen(0, '127.0.0.1'), 'listening');
  try {
    const url = `http://127.0.0.1:${(http.address() as AddressInfo).port}/`;
    assert.equal(await (await phone.fetch(url)).text(), account);
    const options: WebSocketOptions = { ...call, protocols: ['chat'], WebSocket };
    const socket = await openWebSocket(phone, url, options);
    assert.equal(await new Promise((resolve) => (socket.onmessage = ({ data }) => resolve(data))), 'primary');
    socket.close();

    const greet: backend.FetchHandler<[string]> = (_, session, greeting) => new Response(greeting + session.account);
    const handle = server.fetch(greet);
    const nonce = (await handle(new Request(url), '')).headers.get('dpop-nonce');
    const headers = { ...(await phone.authorize('GET', url, { nonce, singleUse: true })) };
    assert.equal(await (await handle(new Request(url, { headers }), 'hello ')).text(), `hello ${account}`);
  } finally {
    http.close();
  }
}

async function changePhones(phone: Kindred, successor: Kindred, account: string): Promise<void> {
  let signedIn!: Promise<sdk.Session>;
  const recovery = await new Promise<sdk.Recovery>((onWaiting, reject) => {
    signedIn = successor.signIn({ ...call, account, endCompanions: false, onWaiting });
    signedIn.catch(reject);
  });
  assert.match(recovery.checkCode, /^\d{6}$/);
  assert.equal(await phone.approveRecovery(recovery.id, call), true);
  assert.equal((await signedIn).role, 'primary');
  (await successor.signOutWarning(call)) satisfies sdk.SignOutWarning | undefined;
  const options: sdk.SignOutOptions = { ...call, endCompanions: false, confirmIncident: undefined };
  await successor.signOut(options);
}

async function endAccount(server: backend.KindredServer, account: string, session: string): Promise<void> {
  const change: backend.AccountChange = { account, reason: 'left' };
  await server.lock(change, call);
  assert.equal((await server.listSessions(account, call)).locked, true);
  await server.unlock(change, call);
  const one: backend.SignOutRequest = { ...change, session, compromised: false };
  assert.deepEqual((await server.signOut(one, call)).sessions, [session]);
  const all: backend.SignOutAllRequest = { ...change, keepPrimary: false };
  assert.deepEqual((await server.signOutAll(all, call)).sessions, []);
  assert.deepEqual((await server.deleteAccount(change, call)).sessions, []);
  await assert.rejects(server.listSessions(`${account}-unknown`), KindredError);
}

async function deletionOf(server: backend.KindredServer, account: string): Promise<backend.KindredEvent> {
  const onCursor = (_: string) => {};
  const options: backend.EventStreamOptions = { cursor: null, sinceMs: 0, onCursor, signal: call.signal };
  for await (const event of server.events(options)) {
    if (event.type === 'account.deleted' && event.data.account === account) return event;
  }
  assert.fail('the event stream has ended');
}

function webhooks(server: backend.KindredServer, event: backend.KindredEvent): void {
  const body = JSON.stringify(event) satisfies backend.WebhookBody;
  const now = new Date();
  const headers: backend.WebhookHeaders = {
    'webhook-id': event.id,
    'webhook-timestamp': String(Math.floor(now.getTime() / 1_000)),
    'webhook-signature': new Webhook(SECRET).sign(event.id, now, body),
  };
  assert.deepEqual(server.verifyWebhook(body, headers), event);
  assert.throws(() => verifyWebhook(new Uint8Array(), new Headers(), SECRET), WebhookError);
  const handler: backend.WebhookHandler = (_: backend.KindredEvent) => {};
  server.webhook(handler) satisfies backend.Middleware;
}

export async function run(url: string, api: { urls: string[]; key: string }, account: string): Promise<void> {
  const options: backend.ServerOptions = {
    backendUrl: api.urls,
    backendKey: api.key,
    ca: undefined,
    webhookSecret: SECRET,
    publicUrl: undefined,
    requireDpop: true,
    nonceKey: 'k'.repeat(32),
    onError: (_: KindredError) => {},
  };
  const server = createKindredServer(options);
  const phone = await openPhone(url, 'phone');
  const successor = await openPhone(url, 'successor');
  const login = await LinkClient.open({ url, storage: memoryStorage() });
  try {
    await Promise.all([server.ready(call), phone.signIn({ ...call, account })]);
    const session = await linkPage(phone, login);
    await checkRequests(server, phone, account);
    await changePhones(phone, successor, account);
    await endAccount(server, account, session);
    webhooks(server, await deletionOf(server, account));
  } finally {
    await Promise.all([server, phone, successor, login].map((client) => client.close()));
  }
}
