// Both directions of a logout. The library checks the requests, and signs and sends the logout tokens.
import type { Client, KoaContextWithOIDC, Provider } from 'oidc-provider';
import { findClient } from '../config.js';
import { warn } from '../log.js';
import { logoutPage } from '../pages/pages.js';
import type { Services } from '../services.js';
import type { Logins, Task } from '../store/logins.js';
import { retryAt } from '../worker.js';
import { recallLogins } from './browser-logins.js';
import { subjectOf } from './claims.js';

/** Without an ID token, any site could have sent the browser here. */
export async function askToLogOut(services: Services, ctx: KoaContextWithOIDC, form: string): Promise<void> {
  const logins = await recallLogins(services, ctx, ctx.oidc.client?.clientId);
  ctx.oidc.session!.state!.logins = logins.map(({ id }) => id);
  const names = logins.map(({ clientId }) => findClient(services.config, clientId)!.client_name);
  ctx.body = logoutPage([...new Set(names)], form);
}

/** Runs after the library has handled a request, and before the response is sent. */
export async function applyLogout(logins: Logins, { oidc, status }: KoaContextWithOIDC): Promise<void> {
  // The library sets the client only once it has verified the hint.
  if (oidc?.route === 'end_session' && oidc.client) {
    const sid = oidc.entities.IdTokenHint?.payload.sid;
    if (typeof sid === 'string') await logins.end(sid, 'logout');
  }
  if (oidc?.route === 'end_session_confirm' && status === 303) {
    for (const id of (oidc.session?.state?.logins ?? []) as string[]) await logins.end(id, 'logout');
  }
}

type NotifiedClient = Client & { backchannelLogout(sub: string | undefined, sid: string): Promise<void> };

/** Sends a client's due back-channel logouts. Returns whether more should follow at once. */
export async function notifyClient(logins: Logins, provider: Provider, clientId: string): Promise<boolean> {
  const client = (await provider.Client.find(clientId)) as NotifiedClient;
  const notify = async (task: Task) => {
    try {
      // Given both claims, some clients end all of the user's sessions.
      await client.backchannelLogout(client.backchannelLogoutSessionRequired ? undefined : subjectOf(task), task.id);
      await logins.scheduleNotification(task, null);
      return true;
    } catch (error) {
      warn('a back-channel logout failed, and will be retried', error, { client: clientId, session: task.id });
      await logins.scheduleNotification(task, retryAt(task.failures), task.failures + 1);
      return false;
    }
  };
  return (await Promise.all((await logins.takeNotifications(clientId)).map(notify))).includes(true);
}
