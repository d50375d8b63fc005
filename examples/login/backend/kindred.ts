// All of the backend's Kindred code.
import type { Server } from 'node:http';
import { createKindredServer } from '@kindred/sdk/server';
import type { Express } from 'express';
import { WebSocketServer } from 'ws';
import type { Inbox } from './inbox.js';

export function addKindred(app: Express, server: Server, inbox: Inbox) {
  // Reads KINDRED_BACKEND_URL, KINDRED_BACKEND_KEY and KINDRED_WEBHOOK_SECRET.
  const kindred = createKindredServer();
  app.use('/api', kindred.express()); // Sets `request.kindred`, or refuses the request.

  new WebSocketServer({ server, path: '/notices', maxPayload: 16 * 1024 }).on('connection', (socket, request) => {
    // Kindred closes the socket when its session ends.
    void kindred.webSocket(socket, request).then((session) => session && inbox.subscribe(session.account, socket));
  });

  const onEvent = kindred.webhook(({ id, type, data }) => {
    if (type === 'session.linked') inbox.add(data.account, id, `New device: ${data.session.name}`, data.session.id);
    if (type === 'primary.replaced') inbox.add(data.account, id, `New phone: ${data.session.name}`);
    // A login after a logout is also a recovery, but one without a wait.
    if (type === 'recovery.started' && data.wait_ms) inbox.add(data.account, id, 'Recovery started. Was that you?');
    if (type === 'account.deleted') inbox.clear(data.account);
  });
  app.post('/webhooks/kindred', onEvent);

  const onPasswordChange = (account: string) =>
    kindred.revokeAccess({ account, reason: 'password_changed', showReason: true });
  return { onPasswordChange, ready: () => kindred.ready(), close: () => kindred.close() };
}
