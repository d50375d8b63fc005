// The client as a companion. The suite plays the primary.
import type { DescMethod } from '@bufbuild/protobuf';
import type { Kindred } from '@kindred/sdk';
import { Logins } from '#proto/account/v1/logins_pb.js';
import { Handoff } from '#proto/handoff/v1/handoff_pb.js';
import { Pairing } from '#proto/pairing/v1/pairing_pb.js';
import { Session } from '#proto/session/v1/session_pb.js';
import { fromHex } from '#sdk/src/encoding/bytes.js';
import { checkError, okOf } from '../harness/client.js';
import { CODE, refusal } from '../harness/grpc-web.js';
import type { Line } from '../harness/protocol.js';
import { check, checkEqual, RULES } from '../harness/rules.js';
import { type Case, type Scene, settled } from '../harness/scene.js';
import { crash, dropReply, lostReply } from './interruptions.js';
import { checkSignedOut } from './lifecycle.js';
import { accepted, checkInjected } from './wire.js';

const ENVELOPE = '00ff6b6579';
const { openTicket, watchTicket, cancelTicket } = Pairing.method;
const { join } = Logins.method;

async function register(scene: Scene) {
  const phone = await scene.device();
  return { phone, primary: (await phone.register({ account: scene.account })).id };
}

/** Returns what the client shows. Its `link` is still waiting afterwards. */
async function offer({ client }: Scene, account?: string): Promise<string> {
  const line = await client.call('link', { account });
  check(line.show, `\`link\` should show a code and wait, but answered ${JSON.stringify(line)}`);
  return line.show;
}

/** Skips what a waiting `link` shows, and returns its reply. */
async function outcome({ client }: Scene, first?: Line<'link'>): Promise<Line<'link'>> {
  let line = first ?? (await client.nextLine<'link'>());
  while (line.show !== undefined) line = await client.nextLine<'link'>();
  return line;
}

async function approve(phone: Kindred, text: string): Promise<string> {
  return (await (await phone.scan(text)).approve({ envelope: fromHex(ENVELOPE) })).id;
}

function checkLinked(line: Line<'link'>, id: string): void {
  const { session, envelope } = okOf('link', line);
  checkEqual('the result of `link`', { session, envelope }, { session: id, envelope: ENVELOPE });
}

async function link(scene: Scene) {
  const { phone, primary } = await register(scene);
  const id = await approve(phone, await offer(scene));
  checkLinked(await outcome(scene), id);
  return { phone, primary, id };
}

async function checkUsable(scene: Scene, primary: string, id: string): Promise<void> {
  await scene.client.checkStored(id);
  checkEqual('the listed sessions', (await scene.client.ok('list', {})).sessions.sort(), [primary, id].sort());
  await scene.checkSessions(primary, id);
}

const FLOWS = {
  qr: {
    name: 'qr-code',
    rule: RULES.companion,
    async run(scene) {
      const { primary, id } = await link(scene);
      await checkUsable(scene, primary, id);
    },
  },
  code: {
    name: 'typed-code',
    rule: RULES.code,
    async run(scene) {
      const { phone, primary } = await register(scene);
      const requested = new Promise((resolve) => phone.on('change', (it) => it.linkRequest && resolve(it)));
      const code = await offer(scene, scene.account);
      await requested;
      const request = await phone.scan(code);
      let line = await scene.client.nextLine();
      while (line.show === code) line = await scene.client.nextLine();
      checkEqual('the number to match', line.show, request.number);
      const { id } = await request.approve({ envelope: fromHex(ENVELOPE) });
      checkLinked(await outcome(scene), id);
      await scene.checkSessions(primary, id);
    },
  },
  denied: {
    name: 'denied',
    rule: RULES.companion,
    async run(scene) {
      const { phone } = await register(scene);
      await (await phone.scan(await offer(scene))).deny();
      checkError('link', await outcome(scene), ['TICKET_DENIED']);
      await scene.client.checkStored(undefined);
    },
  },
  resumed: {
    name: 'crash/approved-meanwhile',
    rule: RULES.resume,
    async run(scene) {
      const { phone, primary } = await register(scene);
      const text = await offer(scene);
      await scene.client.kill();
      const id = await approve(phone, text);
      await scene.client.open();
      checkLinked(await outcome(scene, await scene.client.call('link', {})), id);
      await checkUsable(scene, primary, id);
    },
  },
  cancelled: {
    name: 'crash/cancelled-afterwards',
    rule: RULES.resume,
    async run(scene) {
      const { phone } = await register(scene);
      const request = await phone.scan(await offer(scene));
      await scene.client.kill();
      await scene.client.open();
      await scene.client.ok('cancelLink', {});
      accepted(scene, cancelTicket);
      checkEqual('the approval', await settled(request.approve()), 'TICKET_CANCELLED');
    },
  },
  brokenWatch: {
    name: 'lost-reply/WatchTicket',
    rule: RULES.companion,
    async run(scene) {
      dropReply(scene, watchTicket);
      await link(scene);
      checkInjected(scene, watchTicket);
    },
  },
  history: {
    name: 'history',
    rule: RULES.receive,
    async run(scene) {
      const { phone, id } = await link(scene);
      const manifest = { chunks: 3, references: [fromHex('00ff')] };
      const sending = phone.handoff.send(id, { ...scene.deadline, manifest, sendChunk: () => {} });
      const state = settled(sending.then((status) => status.state));
      const { received, references } = await scene.client.ok('receive', {});
      checkEqual('the chunks that were received', [...new Set(received)], [0, 1, 2]);
      checkEqual("the manifest's references", references, ['00ff']);
      checkEqual("the source's handoff", await state, 'completed');
    },
  },
  skip: {
    name: 'history-skipped',
    rule: RULES.receive,
    async run(scene) {
      await link(scene);
      await scene.client.ok('skip', {});
      accepted(scene, Handoff.method.skipHandoff);
    },
  },
  signOut: {
    name: 'sign-out',
    rule: RULES.sessions,
    async run(scene) {
      const { primary } = await link(scene);
      await scene.client.ok('signOut', { endCompanions: false });
      await scene.checkSessions(primary);
      await checkSignedOut(scene);
    },
  },
  unlinked: {
    name: 'unlinked-and-linked-again',
    rule: RULES.credentials,
    async run(scene) {
      const { phone, primary, id } = await link(scene);
      await phone.unlink(id);
      await scene.client.fails('skip', {}, 'SIGNED_OUT', 'NOT_LINKED');
      await checkSignedOut(scene);
      const next = await approve(phone, await offer(scene));
      checkLinked(await outcome(scene), next);
      await scene.checkSessions(primary, next);
    },
  },
  join: {
    name: 'join',
    rule: RULES.join,
    async run(scene) {
      const { primary } = await register(scene);
      const { session } = await scene.client.ok('join', { account: scene.account });
      await checkUsable(scene, primary, session);
    },
  },
  joinWithApproval: {
    name: 'join-with-approval',
    rule: RULES.join,
    async run(scene) {
      const { phone } = await register(scene);
      // The suite's one cluster allows joins, so the proxy answers as a stricter one would.
      const stepUp = refusal(CODE.precondition, 'STEP_UP_REQUIRED', { metadata: { join: 'approval' } });
      scene.proxy.fault = async ({ method }, forward) => (method === join.name ? stepUp : forward());
      const requested = new Promise((resolve) => phone.on('change', (it) => it.linkRequest && resolve(it)));
      const line = await scene.client.call('join', { account: scene.account });
      check(line.show, `\`join\` should show a code and wait, but answered ${JSON.stringify(line)}`);
      await requested;
      const id = await approve(phone, line.show);
      checkEqual('the session', okOf('join', await outcome(scene)).session, id);
    },
  },
} satisfies Record<string, Case>;

/** A watch may report the effect before the proxy has a reply to drop, so the client need not meet the fault. */
function lostReplyBesideWatch(method: DescMethod, flow: Case): Case {
  return {
    name: `lost-reply/${method.name}`,
    rule: RULES.retry,
    run(scene) {
      dropReply(scene, method);
      return flow.run(scene);
    },
  };
}

export const COMPANION_CASES = [
  ...Object.values<Case>(FLOWS),
  lostReply(openTicket, FLOWS.qr),
  lostReplyBesideWatch(Handoff.method.ackChunks, FLOWS.history),
  lostReplyBesideWatch(Session.method.unlink, FLOWS.signOut),
  lostReply(join, FLOWS.join),
  crash(openTicket, FLOWS.qr),
  crash(join, FLOWS.join),
].map((it): Case => ({ ...it, name: `companion/${it.name}`, role: 'companion' }));
