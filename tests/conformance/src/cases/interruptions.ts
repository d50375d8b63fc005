// Calls that are cut off: the reply is lost, the client is killed, or the leader is.
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { DescMethod } from '@bufbuild/protobuf';
import { Account } from '#proto/account/v1/account_pb.js';
import { Lifecycle } from '#proto/account/v1/lifecycle_pb.js';
import { Logins } from '#proto/account/v1/logins_pb.js';
import { AccountRecovery } from '#proto/account/v1/recovery_pb.js';
import { Handoff } from '#proto/handoff/v1/handoff_pb.js';
import { Pairing } from '#proto/pairing/v1/pairing_pb.js';
import { Session } from '#proto/session/v1/session_pb.js';
import { hex } from '#sdk/src/encoding/bytes.js';
import { isSuccess, unframe } from '../harness/grpc-web.js';
import { check, checkEqual, RULES } from '../harness/rules.js';
import type { Case, Scene } from '../harness/scene.js';
import { checkSignedOut, LIFECYCLE_FLOWS } from './lifecycle.js';
import { LINKING_FLOWS } from './linking.js';
import { SESSION_FLOWS } from './sessions.js';
import { accepted, checkInjected, checkRetriedIds, proofOf } from './wire.js';

const REGISTRATIONS_MAX = 60;
const { register } = Account.method;
const { startRecovery, completeRecovery, cancelRecovery } = AccountRecovery.method;
const { scanTicket, approveTicket, denyTicket } = Pairing.method;
const { signOutPrimary, approveRecovery } = Lifecycle.method;

/** The cluster stores no reply to these. A client may have several such calls at once, each with its own id. */
const IDEMPOTENT: DescMethod[] = [Session.method.renewToken, completeRecovery, Logins.method.join];

/** Drops the first successful reply to a method, after the cluster has acted on the request. */
export function dropReply({ proxy }: Scene, method: DescMethod, before?: () => Promise<void>): void {
  let isDue = true;
  proxy.fault = async (exchange, forward) => {
    const real = await forward();
    if (!isDue || exchange.method !== method.name || !isSuccess(real)) return real;
    isDue = false;
    await before?.();
    return 'reset';
  };
}

/** The flow makes one such call, and checks that it took effect exactly once. */
export function lostReply(method: DescMethod, flow: Case): Case {
  return {
    name: `lost-reply/${method.name}`,
    rule: RULES.retry,
    async run(scene) {
      dropReply(scene, method);
      // A changed id explains whatever else went wrong.
      await flow.run(scene).finally(() => IDEMPOTENT.includes(method) || checkRetriedIds(scene, method));
      checkInjected(scene, method);
    },
  };
}

export function crash(method: DescMethod, flow: Pick<Case, 'run'>): Case {
  return {
    name: `crash/${method.name}`,
    rule: RULES.crash,
    async run(scene) {
      dropReply(scene, method, () => scene.client.crash());
      await flow.run(scene);
      checkInjected(scene, method);
      const keys = scene.proxy.attempts(method).map((attempt) => hex(proofOf(method, attempt).deviceKey));
      checkEqual(`the number of keys that signed ${method.name}`, new Set(keys).size, 1);
    },
  };
}

/** After the restart, the session may end before the repeated call or during it. */
async function repeatedSignOut(scene: Scene): Promise<void> {
  await scene.signIn();
  const { error } = await scene.client.call('signOut', { endCompanions: false });
  check([undefined, 'SIGNED_OUT', 'NOT_LINKED'].includes(error), `the repeated \`signOut\` failed with ${error}`);
  await scene.checkSessions();
  await checkSignedOut(scene);
}

/** On a busy machine, the gateway may turn to another region's node for a moment. */
async function signInAtPreferredRegion(scene: Scene): Promise<string> {
  for (let attempt = 0; attempt < REGISTRATIONS_MAX; attempt++) {
    const session = await scene.signIn();
    const { homeRegion } = unframe(register.output, accepted(scene, register).real.body);
    if (homeRegion === scene.cluster.region) return session;
    await sleep(1_000);
    scene.account = `ann-${randomUUID()}`;
    await scene.client.open(scene.stage.newStorage());
  }
  throw new Error(`the gateway registers no account in ${scene.cluster.region}`);
}

const leaderChange: Case = {
  name: 'leader-change/ApproveTicket',
  rule: RULES.retry,
  killsLeader: true,
  async run(scene) {
    const { client, cluster, proxy } = scene;
    const [primary, offer] = [await signInAtPreferredRegion(scene), await scene.offer()];
    await client.ok('scan', { text: offer.text });
    let killed: string | undefined;
    proxy.fault = async ({ method }, forward) => {
      if (method === approveTicket.name) killed = await scene.stage.killLeader();
      return forward();
    };
    const { id } = await scene.approve(offer).finally(() => checkRetriedIds(scene, approveTicket));
    check(killed, 'the client sent no ApproveTicket during which to kill the leader');
    await cluster.leader(killed);
    await scene.checkSessions(primary, id);
    checkEqual('the listed sessions', (await client.ok('list', {})).sessions.sort(), [primary, id].sort());
  },
};

export const INTERRUPTION_CASES: Case[] = [
  lostReply(register, LINKING_FLOWS.register),
  lostReply(scanTicket, LINKING_FLOWS.qr),
  lostReply(approveTicket, LINKING_FLOWS.qr),
  lostReply(denyTicket, LINKING_FLOWS.deny),
  lostReply(Session.method.unlink, SESSION_FLOWS.unlink),
  lostReply(Session.method.unlinkOthers, SESSION_FLOWS.unlinkOthers),
  lostReply(Session.method.renewToken, SESSION_FLOWS.dpop),
  lostReply(Handoff.method.beginHandoff, SESSION_FLOWS.handoff),
  lostReply(signOutPrimary, LIFECYCLE_FLOWS.signOut),
  lostReply(startRecovery, LIFECYCLE_FLOWS.takeOver),
  lostReply(completeRecovery, LIFECYCLE_FLOWS.takeOver),
  lostReply(approveRecovery, LIFECYCLE_FLOWS.approve),
  lostReply(cancelRecovery, LIFECYCLE_FLOWS.object),
  lostReply(Account.method.delete, LIFECYCLE_FLOWS.deletion),
  crash(register, LINKING_FLOWS.register),
  crash(startRecovery, LIFECYCLE_FLOWS.takeOver),
  crash(completeRecovery, LIFECYCLE_FLOWS.takeOver),
  crash(signOutPrimary, { run: repeatedSignOut }),
  crash(Handoff.method.beginHandoff, SESSION_FLOWS.handoff),
  leaderChange,
];
