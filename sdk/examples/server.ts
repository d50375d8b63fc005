// Examples for the API reference. A `declare` stands for the app's own code.
import type { Server } from 'node:http';
import type { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import type { KindredEvent } from '@kindred/sdk/server';
import type { Express } from 'express';

declare const app: Express;
declare const server: Server;
declare const account: string;
declare const sessionId: string;
declare function feed(): Readable;
declare function notifyOnce(eventId: string, account: string, text: string): Promise<void>;
declare function handleOnce(event: KindredEvent): Promise<void>;
declare function retryLater(account: string, delayMs: number): Promise<void>;
declare function loadCursor(): Promise<string | null>;
declare function saveCursor(cursor: string): Promise<void>;

// #region create
import { createKindredServer } from '@kindred/sdk/server';

// Reads KINDRED_BACKEND_URL, KINDRED_BACKEND_KEY and KINDRED_WEBHOOK_SECRET.
const kindred = createKindredServer({ publicUrl: 'https://api.example' });
await kindred.ready();
// #endregion create

// #region express
app.use('/api', kindred.express());
app.get('/api/me', (request, response) => {
  response.json({ account: request.kindred!.account });
});
// #endregion express

// #region fetch
export const GET = kindred.fetch((_request, session) => {
  return Response.json({ account: session.account });
});
// #endregion fetch

// #region socket
import { WebSocketServer } from 'ws';

const sockets = new WebSocketServer({ server, maxPayload: 65_536 });
sockets.on('connection', async (socket, request) => {
  const session = await kindred.webSocket(socket, request);
  if (!session) return;
  socket.on('message', (text) => socket.send(`${session.account}: ${text}`));
});
// #endregion socket

// #region watch
app.get('/api/feed', (request, response) => {
  const { signal, stop } = kindred.watchSession(request.kindred!);
  pipeline(feed(), response, { signal }).catch(console.warn).finally(stop);
});
// #endregion watch

// #region webhook
const onEvent = kindred.webhook(async ({ id, type, data }) => {
  if (type === 'recovery.started' && data.wait_ms > 0) {
    await notifyOnce(id, data.account, 'A new phone is signing in. Is it yours?');
  }
});
app.post('/webhook', onEvent);
// #endregion webhook

// #region verify
import { verifyWebhook, WebhookError } from '@kindred/sdk/server';

export async function POST(request: Request): Promise<Response> {
  try {
    await handleOnce(verifyWebhook(await request.arrayBuffer(), request.headers));
    return new Response(null, { status: 204 });
  } catch (error) {
    if (error instanceof WebhookError) return new Response(null, { status: 400 });
    throw error;
  }
}
// #endregion verify

// #region revoke
import { KindredError } from '@kindred/sdk/server';

// Change the password first, so that nobody can log in with the old one afterwards.
try {
  await kindred.revokeAccess({ account, reason: 'password_changed' });
} catch (error) {
  if (!(error instanceof KindredError && error.retryable)) throw error;
  await retryLater(account, error.retryAfterMs ?? 1_000);
}
// #endregion revoke

// #region stolen
await kindred.signOut({ account, session: sessionId, reason: 'stolen', compromised: true });
// #endregion stolen

// #region events
const events = kindred.events({ cursor: await loadCursor(), onCursor: saveCursor });
for await (const event of events) await handleOnce(event);
// #endregion events
