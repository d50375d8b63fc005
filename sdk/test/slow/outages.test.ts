// Outages in which every server may work. Each test has its own cluster, and begins with a healthy control.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fromBinary, toBinary } from '@bufbuild/protobuf';
import { expect, test, vi } from 'vitest';
import { ApproveTicketRequestSchema } from '../../src/gen/kindred/pairing/v1/pairing_pb.js';
import { type Kindred, memoryStorage } from '../../src/index.js';
import { Deployment } from '../support/deployment.js';
import { link, newAccount, offer, open, refusal } from '../support/devices.js';
import { FRAME_HEADER_BYTES } from '../support/servers.js';

const SLOW = { timeout: 300_000 };
const POLL = { timeout: 90_000, interval: 500 };
const AT_ONCE = 4;
const WEB = { platform: 'web', appVersion: '2.3.1' };

type User = Awaited<ReturnType<typeof newUser>>;

/** A phone that registered with ios 8.0.0 and may have been updated since, and a companion that is not linked yet. */
async function newUser(site: Deployment, { phoneVersion = '8.0.0', app = WEB, home = 'eu' } = {}) {
  const [network, storage, account] = [await site.network(home), memoryStorage(), newAccount()];
  const openPhone = (appVersion: string) =>
    open('phone', { url: network.url, storage, device: { platform: 'ios', appVersion } });
  const first = await openPhone('8.0.0');
  await first.register({ account });
  await first.close();
  const [phone, companion] = [
    await openPhone(phoneVersion),
    await open('companion', { url: network.url, device: app }),
  ];
  return { network, account, phone, companion };
}

async function times<T>(count: number, act: (index: number) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  while (results.length < count) {
    const indexes = Array.from({ length: Math.min(AT_ONCE, count - results.length) }, (_, at) => results.length + at);
    results.push(...(await Promise.all(indexes.map(act))));
  }
  return results;
}

async function linked(user: Promise<User>) {
  const { phone, companion } = await user;
  return { ...(await user), id: (await link(phone, companion)).id };
}

async function expectHealthy(site: Deployment, device: Kindred): Promise<void> {
  await expect.poll(() => site.publicStatus(), POLL).toMatchObject({ condition: 'operational' });
  expect((await site.ctl('health')).anomalies).toEqual([]);
  await expect.poll(() => device.signOutWarning(), POLL).toBeUndefined();
}

/** Waits until the operator's tools name the anomaly, and users are told `message`. */
async function expectAnomaly(site: Deployment, anomaly: Record<string, string>, message: string): Promise<void> {
  await expect
    .poll(async () => (await site.ctl('health')).anomalies, POLL)
    .toContainEqual(expect.objectContaining(anomaly));
  const condition = expect.stringMatching(/degraded|outage/);
  await expect
    .poll(() => site.publicStatus(), POLL)
    .toMatchObject({ condition, message: expect.stringContaining(message) });
  await expect.poll(() => site.text('health'), POLL).toMatch(new RegExp(`^Unusual now: .*${anomaly.value}`, 'm'));
}

test('history is stuck on one platform', SLOW, async () => {
  const site = await Deployment.start();
  const handOver = async (app: typeof WEB, isReceived: boolean) => {
    const user = await linked(newUser(site, { app }));
    const timeouts = { firstHeartbeatMs: isReceived ? 20_000 : 2_000 };
    user.phone.handoff.send(user.id, { manifest: { chunks: 1 }, timeouts, sendChunk() {} }).catch(() => {});
    if (isReceived) await user.companion.handoff.receive({ receiveChunk() {} });
    return user;
  };
  const [healthy] = await times(24, () => handOver(WEB, true));
  await expectHealthy(site, healthy.companion);

  const [stuck] = await times(20, (index) => handOver({ platform: 'windows', appVersion: `1.${index % 2}` }, false));
  const anomaly = { outcome: 'handoff_stalled', dimension: 'platform', value: 'windows', reason: 'COMPANION_STALLED' };
  await expectAnomaly(site, anomaly, 'not getting their history');
  const diagnose = () => stuck.companion.diagnose({ reason: 'TIMED_OUT' }, { stage: 'history' });
  const diagnosis = { cause: 'PLATFORM', subject: 'windows', device: 'companion', advice: ['KEEP_SESSION', 'WAIT'] };
  await expect.poll(diagnose, POLL).toMatchObject(diagnosis);
  await expect.poll(() => site.text('status'), POLL).toMatch(/healthy, but users are affected.*on windows/s);
  expect((await site.ctl('account', stuck.account, 'pairings')).handoffs).toMatchObject([{ stalled: true }]);
  await expect
    .poll(async () => (await stuck.companion.signOutWarning())?.message, POLL)
    .toContain('may not be able to link');
});

test.each([
  { chunks: 600, reason: 'TOO_SLOW' },
  { chunks: 6, reason: 'SLOW' },
])('history crawls on one version, without a stall: $reason', SLOW, async ({ chunks, reason }) => {
  const site = await Deployment.start();
  const users = await times(36, async (index) => {
    const isSlow = index % 3 === 0;
    const user = await linked(newUser(site, { app: { platform: 'web', appVersion: isSlow ? '2.4.0' : '2.3.1' } }));
    const manifest = { chunks: isSlow ? chunks : 1 };
    user.phone.handoff.send(user.id, { manifest, sendChunk() {} }).catch(() => {});
    const receiveChunk = () => new Promise<void>((resolve) => setTimeout(resolve, isSlow ? 8_000 : 0));
    user.companion.handoff.receive({ receiveChunk }).catch(() => {});
    return user;
  });
  await expectAnomaly(site, { step: 'history', value: '2.4.0', reason }, 'not getting their history');
  const diagnose = () => users[0].companion.diagnose({ reason: 'TIMED_OUT' }, { stage: 'history' });
  await expect.poll(diagnose, POLL).toMatchObject({ cause: 'APP_VERSION', subject: '2.4.0' });
});

test('one release loses its storage and links again', SLOW, async () => {
  const site = await Deployment.start();
  const device = { platform: 'web', appVersion: '2.4.0' };
  await times(20, () => linked(newUser(site)));
  await times(14, async () => {
    const { phone, network } = await linked(newUser(site, { app: device }));
    await link(phone, await open('companion', { url: network.url, device }));
  });
  await expectAnomaly(site, { reason: 'REPEATED_LINK', value: '2.4.0' }, 'linked again and again');
});

test('one phone release scans and never approves', SLOW, async () => {
  const site = await Deployment.start();
  // An unfinished scan shows when its ticket expires.
  const plan = 'policy.qr_ticket_ttl = "10s"\nstages = [{ percent = 50, bake = "1s", min_attempts = 0 }]';
  await expect.poll(() => site.text('rollout', 'start', site.plan(plan)), POLL).toContain('Started');
  await expect.poll(async () => (await site.ctl('rollout', 'status')).active.version, POLL).toBe(1);
  const scanOnly = async (phoneVersion: string) => {
    const user = await newUser(site, { phoneVersion });
    const { qr, outcome } = await offer(user.companion);
    await user.phone.scan(qr);
    return { ...user, outcome };
  };
  // Some users always give up.
  const outcomes: Promise<unknown>[] = [];
  const [, healthy] = await times(30, async (index) => {
    if (index % 5 > 0) return linked(newUser(site));
    const user = await scanOnly('8.0.0');
    outcomes.push(refusal(user.outcome));
    return user;
  });
  await Promise.all(outcomes);
  await expectHealthy(site, healthy.companion);

  const [user] = await times(24, () => scanOnly('8.1.0'));
  const error = await refusal(user.outcome);
  const anomaly = { outcome: 'scan_unfinished', dimension: 'approver_app_version', value: '8.1.0' };
  await expectAnomaly(site, anomaly, 'scanned codes do not end in a link');
  const diagnosis = { cause: 'APP_VERSION', subject: '8.1.0', device: 'approver', advice: ['KEEP_SESSION', 'UPDATE'] };
  await expect.poll(() => user.companion.diagnose(error), POLL).toMatchObject(diagnosis);
  const ticket = {
    state: 'EXPIRED',
    approver: user.phone.state.session!.id,
    approver_device: { app_version: '8.1.0' },
  };
  expect((await site.ctl('account', user.account, 'pairings')).tickets).toMatchObject([ticket]);
});

test('one phone release signs badly, and the report outlives a node', SLOW, async () => {
  const site = await Deployment.start();
  const [healthy] = await times(24, () => linked(newUser(site)));
  await expectHealthy(site, healthy.companion);

  const [user] = await times(20, async () => {
    const user = await newUser(site, { phoneVersion: '8.1.0' });
    user.network.alter = (method, body) => {
      if (method !== 'ApproveTicket') return body;
      const request = fromBinary(ApproveTicketRequestSchema, body.subarray(FRAME_HEADER_BYTES));
      request.proof!.signature[7] ^= 1;
      return Buffer.concat([body.subarray(0, FRAME_HEADER_BYTES), toBinary(ApproveTicketRequestSchema, request)]);
    };
    return { ...user, error: await refusal(link(user.phone, user.companion)) };
  });
  const anomaly = {
    outcome: 'link_failed',
    dimension: 'approver_app_version',
    value: '8.1.0',
    reason: 'PROOF_INVALID',
  };
  await expectAnomaly(site, anomaly, 'One version of the phone app');
  const diagnosis = { cause: 'APP_VERSION', subject: '8.1.0', device: 'approver', advice: ['KEEP_SESSION', 'UPDATE'] };
  await expect.poll(() => user.phone.diagnose(user.error), POLL).toMatchObject(diagnosis);
  expect(await site.text('account', user.account, 'pairings')).toContain('refused the last approval (PROOF_INVALID)');

  await site.ctl('incident', 'open', '--message', 'Linking <fails> on iOS');
  const history = () => site.ctl('health', '--window', '1h', '--until', 'now');
  await expect.poll(history, POLL).toMatchObject({ anomalies: [anomaly] });
  // A node copies its history to others every five seconds.
  await new Promise((resolve) => setTimeout(resolve, 12_000));
  await site.kill('eu');
  const page = readFileSync(join(site.directory, (await site.ctl('incident', 'report')).file), 'utf8');
  for (const text of [
    'Report on incident 1',
    'approvers with ios 8.1.0',
    '20 of 44',
    'OpenIncident',
    'Linking &#60;fails',
  ]) {
    expect(page).toContain(text);
  }
  expect(page).not.toMatch(new RegExp(`href=|src=|<script|${user.account}`));
});

test('one phone release unlinks its companions', SLOW, async () => {
  const site = await Deployment.start();
  const users = await times(24, (index) => linked(newUser(site, { phoneVersion: index < 20 ? '8.1.0' : '8.0.0' })));
  const unlink = async ({ phone, companion, id }: (typeof users)[0]) => {
    await phone.unlink(id);
    await expect.poll(() => companion.state.status).toBe('signed-out');
  };
  const [victims, ordinary, survivor] = [users.slice(0, 20), users[20], users[21]];
  await unlink(ordinary);
  await expectHealthy(site, survivor.companion);
  expect(await ordinary.companion.diagnose()).toMatchObject({ cause: 'LOCAL_STATE', advice: ['RELINK'] });

  const since = new Date().toISOString();
  await times(victims.length, (index) => unlink(victims[index]));
  const anomaly = { outcome: 'signed_out', value: '8.1.0', reason: 'USER_UNLINKED_FROM_PRIMARY' };
  await expectAnomaly(site, anomaly, 'devices are being signed out');
  const diagnosis = { cause: 'APP_VERSION', device: 'approver', advice: ['KEEP_SESSION', 'UPDATE', 'WAIT'] };
  await expect.poll(() => victims[0].companion.diagnose(), POLL).toMatchObject(diagnosis);
  await expect
    .poll(() => survivor.companion.signOutWarning(), POLL)
    .toMatchObject({ status: { condition: 'degraded' } });
  const listed: { account: string }[] = (await site.ctl('sign-outs', '--since', since)).sign_outs;
  expect(listed.map(({ account }) => account).sort()).toEqual(victims.map(({ account }) => account).sort());
  expect((await site.ctl('sign-outs', '--reason', 'self_logout')).accounts).toBe(0);
});

test('a region is down, and its users arrive through another', SLOW, async () => {
  const site = await Deployment.start(['eu', 'us', 'ap-1', 'ap-2', 'ap-3'], ['eu', 'ap']);
  await expect.poll(() => site.ctl('region', 'set', 'ap', '--confined', 'true'), POLL).toBeDefined();
  const [healthy] = await times(24, (index) => linked(newUser(site, { home: index % 4 ? 'eu' : 'ap' })));
  const users = await times(20, () => newUser(site, { home: 'ap' }));
  await expectHealthy(site, healthy.companion);

  for (const name of ['ap-1', 'ap-2', 'ap-3']) await site.kill(name);
  await expect.poll(async () => (await site.ctl('health')).unavailable_regions, POLL).toEqual(['ap']);
  const scan = async ({ phone, companion }: User) =>
    refusal(phone.scan((await offer(companion)).qr, { timeoutMs: 8_000 }));
  const [error] = await Promise.all(users.map(scan));
  const fault = { fact: 'no_quorum', regions: ['ap'] };
  expect((await site.ctl('health')).faults).toContainEqual(expect.objectContaining(fault));
  await expect.poll(async () => (await site.publicStatus()).message, POLL).toContain('the region ap');
  const diagnosis = { cause: 'REGION', subject: 'ap', advice: ['KEEP_SESSION', 'WAIT'] };
  await expect.poll(() => users[0].phone.diagnose(error), POLL).toMatchObject(diagnosis);
  // The companion knows only its ticket's region, so it cannot be told whether its account is in `ap`.
  const attempt = { stage: 'scan', region: 'eu' } as const;
  const general = { cause: 'SERVER', advice: diagnosis.advice };
  await expect.poll(() => users[0].companion.diagnose({ reason: 'TIMED_OUT' }, attempt), POLL).toMatchObject(general);
});

test('a mistyped minimum version is forecast, shown and rolled back', SLOW, async () => {
  const site = await Deployment.start();
  const plan = (minimum: string) =>
    site.plan(`
      expected_reasons = ["CLIENT_OUTDATED"]
      policy.min_app_versions = { web = "${minimum}" }
      stages = [{ platforms = ["web"], percent = 50, bake = "10m", min_attempts = 200 }]`);
  const visit = async () => {
    const user = await newUser(site);
    return {
      ...user,
      error: await link(user.phone, user.companion).then(
        () => undefined,
        (error) => error,
      ),
    };
  };
  await expect.poll(() => site.text('rollout', 'start', plan('2.1')), POLL).toContain('Started');
  const [healthy] = await times(24, visit);
  await expectHealthy(site, healthy.companion);
  expect((await site.ctl('rollout', 'status')).progress).toMatchObject({ expected_refusals: 0 });
  await site.ctl('rollout', 'rollback');

  expect(await site.text('rollout', 'plan', plan('21.0'))).toMatch(/would refuse 24 of .* 24 .*\(100\.0%\).*Warning/s);
  await site.ctl('rollout', 'start', plan('21.0'));
  let [user, shown] = [healthy, ''];
  while (!user.error) user = await visit();
  await expect.poll(async () => (shown = await site.text('rollout', 'status')), POLL).toContain('expected refusals');
  expect(shown).toContain('100.0% of those with the new policy');
  const state = async () => (await times(AT_ONCE, visit), (await site.ctl('rollout', 'status')).rollouts[0]);
  await expect.poll(state, POLL).toMatchObject({ state: 'rolled_back' });
  expect((await site.ctl('rollout', 'status')).rollouts[0].events.at(-1)).toMatchObject({ automatic: true });
  await expect.poll(() => site.publicStatus(), POLL).toMatchObject({ condition: 'degraded' });
  const diagnosis = { cause: 'ROLLOUT', subject: '2', advice: ['KEEP_SESSION', 'UPDATE', 'WAIT'] };
  await expect.poll(() => user.companion.diagnose(user.error), POLL).toMatchObject(diagnosis);
  // The gateway's node may learn of the rollback after the node that reported it.
  await vi.waitFor(() => link(user.phone, user.companion), { timeout: 15_000, interval: 500 });
});
