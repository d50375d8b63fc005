// Key rotation. The new key is stored before the server learns of it, and the old one is kept until the server has
// confirmed the new one, so that a crash at any point leaves a key that works.
import { isCancelled } from '../concurrency/cancellation.js';
import { type DeviceKey, publicKeyOf } from '../crypto/keys.js';
import { argumentsOf } from '../encoding/arguments.js';
import { fromHex, hex, randomId } from '../encoding/bytes.js';
import { hasReason, KindredError } from '../errors.js';
import { Session } from '../gen/kindred/session/v1/session_pb.js';
import type { Algorithm } from '../types.js';
import type { Identity } from './identity.js';

export function rotateKey(me: Identity, algorithm: Algorithm | undefined, signal: AbortSignal): Promise<void> {
  return me.ctx.store.exclusive('rotation', signal, async () => {
    try {
      await finish(me, signal);
      await me.update({ rotation: { key: await me.ctx.generateKey(algorithm), requestId: hex(randomId()) } });
      await finish(me, signal, { isNew: true });
    } catch (error) {
      const rotation = isCancelled(signal) && me.phase.rotation;
      if (rotation) await me.update({ rotation: { ...rotation, isCancelled: true } });
      throw error;
    }
  });
}

/** Finishes a rotation that was interrupted. A cancelled one matters only once the cluster refuses the old key. */
export async function resumeRotation(me: Identity, signal: AbortSignal): Promise<void> {
  if (!me.phase.rotation?.isCancelled) await settleRotation(me, signal);
}

/** Waits for a rotation in any tab, finishes one that was interrupted, or finds that a cancellation came too late. */
export async function settleRotation(me: Identity, signal: AbortSignal): Promise<void> {
  try {
    await me.ctx.store.exclusive('rotation', signal, async () => {
      await me.ctx.store.reload();
      const { rotation } = me.phase;
      if (!rotation?.isCancelled) await finish(me, signal);
      else if (await isAccepted(me, rotation.key, signal)) await adopt(me, rotation.key);
    });
  } catch (error) {
    // A refused rotation leaves the old key in use, which is all that this caller needs.
    if (signal.aborted || me.phase.rotation) throw error;
  }
}

async function finish(me: Identity, signal: AbortSignal, { isNew = false } = {}): Promise<void> {
  await me.ctx.store.reload();
  const { rotation } = me.phase;
  if (!rotation) return;
  let mayBeSent = !isNew;
  try {
    await send(me, rotation.key, fromHex(rotation.requestId), () => (mayBeSent = true), signal);
  } catch (error) {
    if (hasReason(error, 'SIGNER_FAILED')) {
      // An attempt that was sent may still take effect, so only the cluster's answer can end that rotation.
      if (!mayBeSent) await me.update({ rotation: undefined });
      throw error;
    }
    if (!(error instanceof KindredError) || error.retryable || error.reason === 'UNREACHABLE' || signal.aborted)
      throw error;
    // An earlier attempt may have succeeded, and its stored reply may have expired since.
    if (!(await isAccepted(me, rotation.key, signal))) {
      // If neither key works, the cluster has lost data, and either may be needed to restore the session.
      if (error.reason !== 'PROOF_INVALID') await me.update({ rotation: undefined });
      throw error;
    }
  }
  await adopt(me, rotation.key);
}

async function adopt(me: Identity, key: DeviceKey): Promise<void> {
  await me.ctx.store.update(({ phase, ...record }) =>
    phase.kind === 'linked' && phase.id === me.id
      ? { ...record, key, phase: { ...phase, rotation: undefined } }
      : { ...record, phase },
  );
}

function send(me: Identity, key: DeviceKey, requestId: Uint8Array, onSigned: () => void, signal: AbortSignal) {
  const { account, session, homeRegion } = me;
  const deviceKey = publicKeyOf(key);
  const call = me.sign(Session.method.rotateDeviceKey, {
    requestId,
    args: argumentsOf.rotateDeviceKey(account, session, deviceKey),
    message: async (proof, prove) => {
      const possession = await prove({ key, account, requestId: proof.requestId });
      onSigned();
      return { proof, possession, deviceKey, homeRegion };
    },
  });
  return me.ctx.gateway.unary(call, signal);
}

/** Asks with RenewToken, which writes nothing. */
async function isAccepted(me: Identity, key: DeviceKey, signal: AbortSignal): Promise<boolean> {
  const args = argumentsOf.renewToken(me.account, me.session);
  try {
    await me.ctx.gateway.unary(
      me.sign(Session.method.renewToken, { key, args, message: (proof) => ({ proof }) }),
      signal,
    );
    return true;
  } catch (error) {
    // The lock is checked after the signature.
    if (hasReason(error, 'PROOF_INVALID', 'ACCOUNT_LOCKED')) return hasReason(error, 'ACCOUNT_LOCKED');
    throw error;
  }
}
