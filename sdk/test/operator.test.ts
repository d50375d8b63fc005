// Policies and incidents apply to the whole cluster, so these tests run one at a time, after the others.
import { expect, onTestFinished, test } from 'vitest';
import { ctl, names, newPhone, offer, open, pair, refusal } from './support/devices.js';
import { usePolicy } from './support/policy.js';

const MESSAGE = 'Linking is slow: <b>"50 %"</b> in 東京';

async function openIncident(): Promise<{ id: string; message: string }> {
  const id = String((await ctl('incident', 'open', '--message', MESSAGE)).incident.id);
  onTestFinished(() => ctl('incident', 'close', id));
  return { id, message: MESSAGE };
}

test('a policy adds a number match to QR pairing, and receipts name its version', async () => {
  const policyVersion = await usePolicy('step_up = "always"');
  const [phone, laptop] = [await newPhone(), await open('laptop')];
  const { qr, outcome } = await offer(laptop);
  expect(laptop.state.pairing!.number).toBeUndefined();
  const shown = new Promise((onNumber) => void laptop.link({ onNumber }));
  const request = await phone.scan(qr);
  expect(request.number).toMatch(/^\d{4}$/);
  expect(await shown).toBe(request.number);
  expect(await request.approve()).toEqual({ id: (await outcome).id, policyVersion });
  expect(laptop.state.session).toMatchObject({ policyVersion });
});

test('a policy refuses an old version and a method, and says what would work', async () => {
  const policyVersion = await usePolicy('methods = ["qr"]\nmin_app_versions = { tv = "2.0" }');
  const old = await open('old', { device: { platform: 'tv', appVersion: '1.9' } });
  const outdated = await refusal(old.link());
  expect(outdated).toMatchObject({ reason: 'CLIENT_OUTDATED', policyVersion, metadata: { min_app_version: '2.0' } });
  expect(old.state.failure).toMatchObject({ policyVersion, attempt: { stage: 'open' } });
  expect(await outdated.diagnosis).toMatchObject({ cause: 'APP_VERSION', advice: expect.arrayContaining(['UPDATE']) });
  const typed = await refusal((await open('laptop')).link({ account: 'ann' }));
  expect(typed).toMatchObject({ reason: 'CALLER_NOT_ALLOWED', policyVersion, metadata: { allowed_methods: 'qr' } });
});

test("a scan tells of an incident, and the status has the incident's updates", async () => {
  const phone = await newPhone();
  const scan = async () => phone.scan((await offer(await open('laptop'))).qr);
  expect((await scan()).duringIncident).toBe(false);
  const { id } = await openIncident();
  for (const message of ['Found', 'Fixed']) await ctl('incident', 'update', id, '--message', message);
  const updates = ['Fixed', 'Found'].map((message) => ({ message, postedAt: expect.any(Number) }));
  await expect.poll(() => phone.status()).toMatchObject({ linking: expect.any(String), incidents: [{ id, updates }] });
  expect((await scan()).duringIncident).toBe(true);
});

test('during an incident, signing out all others needs a confirmation, and unlinking one does not', async () => {
  const [first, second] = [await pair(), await pair()];
  const incident = await openIncident();
  await expect.poll(() => first.phone.status()).toMatchObject({ incidents: [incident] });
  const error = await refusal(first.phone.unlinkOthers());
  expect(error).toMatchObject({ reason: 'INCIDENT_FROZEN', incident, retryable: false });
  expect(await first.phone.listDevices()).toHaveLength(2);
  await first.phone.unlinkOthers({ confirmIncident: error.incident!.id });
  await expect.poll(() => first.laptop.state.signedOut?.reason).toBe('LOGOUT_OTHERS');
  expect(await second.phone.unlink(second.id)).toBe('ended');
});

test('during an incident, signing out needs a confirmation, and signing in only if it ends companions', async () => {
  const { phone, laptop, account } = await pair();
  const incident = await openIncident();
  const error = await refusal(phone.signOut());
  expect(error).toMatchObject({ reason: 'INCIDENT_FROZEN', incident });
  expect([error.advice, phone.state.status]).toEqual([expect.stringContaining('confirmIncident'), 'linked']);
  await phone.signOut({ confirmIncident: incident.id });
  await phone.signIn({ account });
  await phone.signOut({ confirmIncident: incident.id });

  const outcome = phone.signIn({ account, endCompanions: true });
  await expect.poll(() => phone.state.failure?.advice).toContain('confirmRecovery');
  await phone.confirmRecovery(incident.id);
  expect(await outcome).toMatchObject({ role: 'primary' });
  await expect.poll(() => laptop.state.status).toBe('signed-out');
});

test('during an incident, a recovery waits for a confirmation or for the end of the incident', async () => {
  const { id } = (await ctl('incident', 'open', '--message', MESSAGE)).incident;
  onTestFinished(() => ctl('incident', 'close', String(id)).catch(() => {}));
  const start = async () => {
    const [old, fresh] = [await newPhone(), await open('new phone')];
    const outcome = fresh.recover({ account: old.state.session!.account });
    await expect.poll(() => fresh.state.failure).toMatchObject({ incident: { id: String(id), message: MESSAGE } });
    expect([fresh.state.connection, names(old)]).toEqual(['online', ['phone']]);
    return { fresh, outcome };
  };
  const [confirmed, patient] = await Promise.all([start(), start()]);
  await confirmed.fresh.confirmRecovery(String(id));
  expect(await confirmed.outcome).toMatchObject({ role: 'primary' });
  expect(patient.fresh.state.status).toBe('recovering');
  await ctl('incident', 'close', String(id));
  expect(await patient.outcome).toMatchObject({ role: 'primary' });
});
