// A login is one Kindred session, one grant and one `sid`, all with the same id. Its row is also the outbox: the
// statement that ends it schedules the back-channel logout and the sign-out at Kindred.
import { EventEmitter } from 'node:events';
import { BATCH_MAX, EXPIRY_GRACE_MS, LEASE_MS, RETENTION_MS, RETRY_MS_MAX, REVIEW_INTERVAL_MS } from '../limits.js';
import { info } from '../log.js';
import type { Database } from './database.js';
import { estimateLinkedAt } from './legacy.js';

/**
 * - `unclaimed`: the owner has approved, but the login page has not presented the session.
 * - `pending`: the client has not redeemed its code.
 * - `active`: the client may have a session. A *lost* login, which a restore lacks, has neither claims nor tokens.
 */
export type LoginState = 'unclaimed' | 'pending' | 'active' | 'ended';
export type EndReason =
  'unlinked' | 'locked' | 'logout' | 'revoked' | 'replaced' | 'denied' | 'expired' | 'abandoned' | 'client_removed';
/** Why a login is refused until Kindred confirms that it is live. */
export type Hold = 'restored' | 'suspended';
export type Claims = Record<string, unknown>;

export interface SessionRef {
  id: string;
  account: string;
  generation: number;
}

export interface Login extends SessionRef {
  clientId: string;
  claims: Claims;
  interaction: string;
  /** Proves that a browser made this login. */
  cookieSecret: string;
  /** By the cluster's clock. */
  linkedAt: number;
  createdAt: number;
  expiresAt: number;
}

/** What Kindred's record of a session tells about its login. */
type Approval = SessionRef & Pick<Login, 'linkedAt'> & Partial<Pick<Login, 'clientId' | 'expiresAt'>>;

export interface LiveLogin extends Login {
  isHeld: boolean;
  isActive: boolean;
  isReviewDue: boolean;
}

export interface Task extends SessionRef {
  state: LoginState;
  clientId: string | null;
  reason: EndReason | Hold | null;
  isHeld: boolean;
  failures: number;
}

interface Row extends SessionRef, Pick<Task, 'state' | 'reason'> {
  client_id: string | null;
  details: string;
  claims: string;
  sync_at: number | null;
  sync_failures: number;
  notify_failures: number;
}

function toTask({ id, account, generation, state, client_id: clientId, reason }: Row, failures: number): Task {
  const isHeld = state !== 'ended' && reason !== null;
  return { id, account: JSON.parse(account) as string, generation, state, clientId, reason, isHeld, failures };
}

export class Logins extends EventEmitter<{ ended: [clientId: string | null] }> {
  constructor(private readonly database: Database) {
    super();
  }

  addUnclaimed(approval: Approval, deadline: number): Promise<void> {
    return this.#add(approval, 'unclaimed', deadline, null);
  }

  addLost(approval: Required<Approval>): Promise<void> {
    return this.#add(approval, 'active', approval.expiresAt, Date.now() + REVIEW_INTERVAL_MS);
  }

  async #add(approval: Approval, state: LoginState, endsAt: number, syncAt: number | null): Promise<void> {
    const { id, account, generation, clientId = null, linkedAt, expiresAt } = approval;
    await this.database.query`
      INSERT INTO oidc_logins (id, account, generation, state, client_id, details, ends_at, sync_at)
      VALUES (${id}, ${JSON.stringify(account)}, ${generation}, ${state}, ${clientId},
        ${JSON.stringify({ linkedAt, expiresAt })}, ${endsAt}, ${syncAt})
      ON CONFLICT DO NOTHING`;
  }

  /**
   * Changes nothing if the session has been claimed or has ended. A wrong clock can make a new approval look lost, so a
   * lost login can be claimed. It stays active, because its client may already have a session.
   */
  async claim({ claims, ...login }: Login, deadline: number): Promise<void> {
    await this.database.query`
      UPDATE oidc_logins SET client_id = ${login.clientId}, details = ${JSON.stringify(login)},
        claims = ${JSON.stringify(claims)}, state = CASE WHEN state = 'active' THEN state ELSE 'pending' END,
        ends_at = CASE WHEN state = 'active' THEN ends_at ELSE ${deadline} END
      WHERE id = ${login.id} AND state <> 'ended' AND claims IS NULL`;
  }

  /** Changes nothing unless the login is pending. */
  async activate({ id, expiresAt }: Login): Promise<void> {
    await this.database.query`
      UPDATE oidc_logins SET state = 'active', ends_at = ${expiresAt}, sync_at = ${Date.now() + REVIEW_INTERVAL_MS}
      WHERE id = ${id} AND state = 'pending'`;
  }

  async findLive(id: string): Promise<LiveLogin | undefined> {
    const [row] = await this.database.query<Row>`
      SELECT * FROM oidc_logins
      WHERE id = ${id} AND state <> 'ended' AND claims IS NOT NULL AND ends_at > ${Date.now()}`;
    if (!row) return undefined;
    return {
      ...(JSON.parse(row.details) as Login),
      claims: JSON.parse(row.claims) as Claims,
      isHeld: row.reason !== null,
      isActive: row.state === 'active',
      isReviewDue: row.sync_at !== null && row.sync_at <= Date.now(),
    };
  }

  async setClaims(id: string, claims: Claims): Promise<void> {
    const json = JSON.stringify(claims);
    await this.database.query`UPDATE oidc_logins SET claims = ${json} WHERE id = ${id} AND claims <> ${json}`;
  }

  async setHold(id: string, hold: Hold | null): Promise<void> {
    await this.database.query`UPDATE oidc_logins SET reason = ${hold} WHERE id = ${id} AND state <> 'ended'`;
  }

  /** Only the first call has an effect. A client that never got tokens is not notified. */
  async end(id: string, reason: EndReason): Promise<void> {
    const signOutAt = reason === 'expired' ? Date.now() + EXPIRY_GRACE_MS : 0;
    const [row] = await this.database.query<Row>`
      UPDATE oidc_logins SET state = 'ended', reason = ${reason}, claims = NULL, ends_at = ${Date.now()},
        sync_at = ${signOutAt}, sync_failures = 0, notify_at = CASE WHEN state = 'active' THEN 0 END
      WHERE id = ${id} AND state <> 'ended' RETURNING client_id`;
    if (!row) return;
    info('login ended', { session: id, client: row.client_id, reason });
    this.emit('ended', row.client_id);
    await this.database.query`DELETE FROM oidc_records WHERE login = ${id}`;
  }

  async endAccount(account: string, generation: number): Promise<void> {
    const rows = await this.database.query<Row>`
      SELECT id FROM oidc_logins WHERE account = ${JSON.stringify(account)} AND generation = ${generation}`;
    for (const { id } of rows) await this.end(id, 'unlinked');
  }

  /** Spares the logins that followed an unlock, because the lock's event may be late or repeated. */
  async endLocked(account: string, lockedAt: number): Promise<void> {
    const rows = await this.database.query<{ id: string; details: string | null }>`
      SELECT id, details FROM oidc_logins WHERE account = ${JSON.stringify(account)} AND state <> 'ended'`;
    for (const { id, details } of rows) {
      const stored = JSON.parse(details ?? '{}') as Partial<Login>;
      if ((stored.linkedAt ?? estimateLinkedAt(stored)) <= lockedAt) await this.end(id, 'locked');
    }
  }

  /** Returns whether there may be more. */
  async endOverdue(): Promise<boolean> {
    const rows = await this.database.query<Row>`
      SELECT id, state FROM oidc_logins
      WHERE state IN ('unclaimed', 'pending', 'active') AND ends_at <= ${Date.now()} LIMIT ${BATCH_MAX}`;
    for (const { id, state } of rows) await this.end(id, state === 'active' ? 'expired' : 'abandoned');
    return rows.length > 0;
  }

  async removeOld(): Promise<void> {
    await this.database.query`
      DELETE FROM oidc_logins WHERE state = 'ended' AND ends_at < ${Date.now() - RETENTION_MS} AND sync_at IS NULL`;
  }

  /** A retry that was scheduled by a clock that was ahead would otherwise wait for that time. */
  async resetDistantRetries(): Promise<void> {
    const limit = Date.now() + 2 * RETRY_MS_MAX;
    await this.database.query`UPDATE oidc_logins SET notify_at = 0 WHERE state = 'ended' AND notify_at > ${limit}`;
    await this.database.query`UPDATE oidc_logins SET sync_at = 0 WHERE state = 'ended' AND sync_at > ${limit}`;
  }

  async syncAllNow(): Promise<void> {
    await this.database.query`UPDATE oidc_logins SET sync_at = ${Date.now()} WHERE state IN ('active', 'ended')`;
  }

  /** PostgreSQL checks the outer condition again after a concurrent update, so only one instance gets a row. */
  async takeSyncs(state: 'active' | 'ended'): Promise<Task[]> {
    const now = Date.now();
    const rows = await this.database.query<Row>`
      UPDATE oidc_logins SET sync_at = ${now + LEASE_MS} WHERE sync_at <= ${now} AND id IN (
        SELECT id FROM oidc_logins WHERE state = ${state} AND sync_at <= ${now} ORDER BY sync_at LIMIT ${BATCH_MAX})
      RETURNING *`;
    return rows.map((row) => toTask(row, row.sync_failures));
  }

  async scheduleSync({ id, state }: Task, at: number | null, failures = 0): Promise<void> {
    await this.database.query`
      UPDATE oidc_logins SET sync_at = ${at}, sync_failures = ${failures} WHERE id = ${id} AND state = ${state}`;
  }

  /** First attempts come first, so that refused notifications hold back no others. */
  async takeNotifications(clientId: string): Promise<Task[]> {
    const now = Date.now();
    const rows = await this.database.query<Row>`
      UPDATE oidc_logins SET notify_at = ${now + LEASE_MS} WHERE notify_at <= ${now} AND id IN (
        SELECT id FROM oidc_logins WHERE client_id = ${clientId} AND notify_at <= ${now}
        ORDER BY notify_at LIMIT ${BATCH_MAX})
      RETURNING *`;
    return rows.map((row) => toTask(row, row.notify_failures));
  }

  async scheduleNotification({ id }: Task, at: number | null, failures = 0): Promise<void> {
    await this.database.query`UPDATE oidc_logins SET notify_at = ${at}, notify_failures = ${failures} WHERE id = ${id}`;
  }
}
