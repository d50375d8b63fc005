// The server's reason reaches the user, also at a deadline.
import { expect, test } from 'vitest';
import { Status } from '../src/gen/kindred/status/v1/status_pb.js';
import { KindredError, type KindredOptions, type Stall } from '../src/index.js';
import { cluster, newPhone, offer, open, pair, refusal } from './support/devices.js';
import { refusalHeaders } from './support/refusals.js';
import { Proxy, startServer, unusedUrl } from './support/servers.js';

const ADVICE = "the server's disk is full";
const DISK_FULL = { reason: 'DISK_FULL', advice: ADVICE, retryable: true };
/** Leaves a busy machine the time to reach the first refusal. */
const deadline = { timeoutMs: 4_000 };

type Answer = () => Promise<Response>;

const diskFull: Answer = async () => new Response('', { headers: refusalHeaders('DISK_FULL', ADVICE) });
const badGateway: Answer = async () => new Response('', { status: 502 });

/** Refuses the first attempt, and holds the next one beyond the deadline. */
function refuseThenHold(): Answer {
  let attempts = 0;
  return () => (attempts++ ? new Promise(() => {}) : diskFull());
}

/** The shared cluster must stay healthy, so the methods in `answers` do not reach it. */
function answering(answers: Record<string, Answer>, url = cluster.url): Partial<KindredOptions> {
  return { url, fetch: (url, init) => answers[String(url).split('/').at(-1)!]?.() ?? fetch(url, init) };
}

const reported = (proxy: Proxy) => proxy.requests(Status.method.diagnose).map(({ error }) => error);

test.each([
  ['its ticket', { OpenTicket: diskFull }],
  ['its watch', { WatchTicket: diskFull }],
  ["the cluster's id", { GetNonce: diskFull, GetCluster: diskFull }],
])('a link that is refused %s ends with that refusal, and reports it', async (_, answers) => {
  const proxy = await Proxy.start();
  const laptop = await open('laptop', { ...answering(answers, proxy.url), ...deadline });
  for (const error of await Promise.all([refusal(laptop.link()), refusal(laptop.link(deadline))])) {
    expect(error).toMatchObject(DISK_FULL);
    await error.diagnosis;
  }
  expect(reported(proxy)).toEqual(['DISK_FULL', 'DISK_FULL']);
});

test('a change whose last attempt is cut off stays in doubt, and names and reports the refusal', async () => {
  const proxy = await Proxy.start();
  const phone = await newPhone(answering({ ApproveTicket: refuseThenHold() }, proxy.url));
  const request = await phone.scan((await offer(await open('laptop'))).qr);
  const error = await refusal(request.approve(deadline));
  expect(error).toMatchObject({ reason: 'OUTCOME_UNKNOWN', advice: expect.stringContaining(`DISK_FULL: ${ADVICE}`) });
  await Promise.all([error.diagnosis, phone.diagnose(error)]);
  expect(reported(proxy)).toEqual(['DISK_FULL', 'DISK_FULL']);
});

test('a read whose last attempt is cut off ends with the refusal', async () => {
  const answers: Record<string, Answer> = {};
  const { laptop } = await pair(answering(answers));
  answers.ListSessions = refuseThenHold();
  expect(await refusal(laptop.listDevices(deadline))).toMatchObject(DISK_FULL);
});

test('calls that wait for a token end with the refusal of its renewal', async () => {
  const phone = await newPhone(answering({ RenewToken: diskFull }));
  phone.token({ timeoutMs: Infinity }).catch(() => {});
  const errors = await Promise.all([refusal(phone.token(deadline)), refusal(phone.listDevices(deadline))]);
  expect(errors).toMatchObject([DISK_FULL, DISK_FULL]);
});

test('a sign-in that waits for its recovery ends with the refusal of that', async () => {
  const { account } = (await newPhone()).state.session!;
  const phone = await open('new phone', answering({ CompleteRecovery: diskFull }));
  expect(await refusal(phone.signIn({ account, ...deadline }))).toMatchObject(DISK_FULL);
});

test('the stall of a handoff names the refusal', async () => {
  const { laptop } = await pair(answering({ WatchHandoff: diskFull }));
  const stall = await new Promise<Stall | undefined>((onStall, reject) => {
    laptop.handoff.receive({ receiveChunk() {}, onStall }).catch(reject);
  });
  expect(stall).toMatchObject({ owner: 'server', advice: expect.stringContaining(ADVICE) });
});

test.each([
  ['DISK_FULL', {}, 'SERVER', ['KEEP_SESSION', 'WAIT']],
  ['RATE_LIMITED', { scope: 'address' }, 'UNKNOWN', ['KEEP_SESSION', 'WAIT']],
  ['PROOF_INVALID', { credential: 'owner_token' }, 'UNKNOWN', ['KEEP_SESSION']],
  ['CODE_MISMATCH', {}, 'LOCAL_STATE', ['KEEP_SESSION']],
  ['TICKET_EXPIRED', {}, 'LOCAL_STATE', ['KEEP_SESSION']],
] as const)('without a diagnosis from the cluster, %s explains itself', async (reason, metadata, cause, advice) => {
  const laptop = await open('laptop', { url: await unusedUrl() });
  const diagnosis = await laptop.diagnose(new KindredError(reason, 'its own words', { metadata }));
  expect(diagnosis).toMatchObject({ cause, advice, steps: [], message: expect.stringContaining('its own words') });
});

test('a gateway that refuses to diagnose has answered, so the network is not in doubt', async () => {
  const url = await startServer('gateway', '--open-registration', '--allow-method', 'Pairing');
  const laptop = await open('laptop', { url });
  expect(await laptop.diagnose({ reason: 'TIMED_OUT' })).toMatchObject({ source: 'local', steps: ['REFRESH'] });
});

test("a proxy's failure is not reported as one of the network", async () => {
  const proxy = await Proxy.start();
  const laptop = await open('laptop', answering({ OpenTicket: badGateway }, proxy.url));
  const error = await refusal(laptop.link(deadline));
  await error.diagnosis;
  expect([error.advice, reported(proxy)]).toEqual([expect.stringContaining('HTTP 502'), ['OUTCOME_UNKNOWN']]);
});

test('without a status from the cluster, the warning before a sign-out says only what the device saw', async () => {
  const warning = async (options: Partial<KindredOptions>) =>
    (await (await open('phone', options)).signOutWarning())?.message;
  expect(await warning({ url: await unusedUrl() })).toMatch(/^This device gets no answer/);
  expect(await warning(answering({ GetSummary: badGateway }))).toMatch(/^A proxy cannot reach the service/);
});
