// oidc-provider's storage interface. The library loads a token's grant at every use, so a token ends with its login.
import { type Adapter, type AdapterPayload, errors, Provider } from 'oidc-provider';
import { localVerdict } from '../kindred/sync.js';
import { MINUTE_MS, ROTATION_GRACE_MS, SECOND_MS } from '../limits.js';
import type { Services } from '../services.js';
import { Records } from '../store/records.js';
import { admit, limitGuesses, networkOf, tryLater } from './admission.js';

const ANONYMOUS_MODELS = ['Interaction', 'Session', 'DeviceCode'];

const address = () => Provider.ctx?.ip ?? '';

export function createAdapter(services: Services, model: string): Adapter {
  const records = new Records(services.database, model);
  const hasGrace = model === 'RefreshToken';
  const revoke = (id: string) => services.logins.end(id, 'revoked');

  async function upsert(id: string, payload: AdapterPayload, seconds = 0): Promise<void> {
    const isAnonymous = ANONYMOUS_MODELS.includes(model);
    if (isAnonymous && !(await records.find(id))) await admit(services.config, records, payload, address());
    // A device that polls just after the expiry must get `expired_token`.
    const lifetimeMs = seconds * SECOND_MS + (model === 'DeviceCode' ? MINUTE_MS : 0);
    await records.put(id, payload, lifetimeMs, isAnonymous ? networkOf(address()) : undefined);
  }

  /** Keeps the state of a form, and never the account, so that there is no single sign-on. */
  function upsertSession(id: string, { kind, jti, uid, iat, exp, state }: AdapterPayload, seconds?: number) {
    return state ? upsert(id, { kind, jti, uid, iat, exp, state }, seconds) : records.remove(id);
  }

  async function find(id: string): Promise<AdapterPayload | undefined> {
    if (model === 'Grant' && !(await isUsable(services, id))) return undefined;
    const payload = await records.find(id);
    const isInGrace = hasGrace && Math.abs(Date.now() - Number(payload?.consumed) * SECOND_MS) < ROTATION_GRACE_MS;
    return isInGrace ? { ...payload, consumed: undefined } : payload;
  }

  return {
    upsert: model === 'Session' ? upsertSession : upsert,
    find,
    findByUid: () => Promise.resolve(undefined),
    findByUserCode: (code) => limitGuesses(services, address(), () => records.findByUserCode(code)),
    // The library's own check is a separate read, which two concurrent requests both pass.
    async consume(id) {
      if (!(await records.consume(id)) && !hasGrace) throw new errors.InvalidGrant(`${model} was used concurrently`);
    },
    async destroy(id) {
      // The login goes first, so that a revocation that fails halfway can be repeated.
      const grantId = model.endsWith('Token') && (await records.find(id))?.grantId;
      if (grantId) await revoke(grantId);
      await records.remove(id);
    },
    revokeByGrantId: revoke,
  };
}

/** The revocation feed can be ahead of the events, as after a restart. */
async function isUsable({ kindred, logins }: Services, id: string): Promise<boolean> {
  const login = await logins.findLive(id);
  if (!login) return false;
  const verdict = localVerdict(kindred, login);
  if (verdict === 'SUSPENDED') throw tryLater(503, 'the session is suspended; keep the tokens and retry');
  if (verdict !== 'SIGNED_OUT') return true;
  await logins.end(id, 'unlinked');
  return false;
}
