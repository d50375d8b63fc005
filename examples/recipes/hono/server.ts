import { serve } from '@hono/node-server';
import { createKindredServer, type Session, WebhookError } from '@kindred/sdk/server';
import { Hono } from 'hono';
import { bodyLimit } from 'hono/body-limit';
import { cors } from 'hono/cors';

const kindred = createKindredServer();
const app = new Hono<{ Variables: { session: Session } }>();

app.use(cors({ origin: process.env.APP_URL ?? [], exposeHeaders: ['DPoP-Nonce', 'WWW-Authenticate', 'Date'] }));
app.use('/api/*', async (c, next) => {
  const guarded = kindred.fetch(async (_request, session) => {
    c.set('session', session);
    await next();
    return c.res;
  });
  c.res = await guarded(c.req.raw);
});
app.get('/api/me', (c) => c.json(c.var.session));

app.post('/webhook', bodyLimit({ maxSize: 1024 * 1024 }), async (c) => {
  try {
    console.log(kindred.verifyWebhook(await c.req.arrayBuffer(), c.req.raw.headers).type);
    return c.body(null, 204);
  } catch (error) {
    if (error instanceof WebhookError) return c.text(error.message, 400);
    throw error;
  }
});

serve({ fetch: app.fetch, hostname: 'localhost', port: Number(process.env.PORT ?? 3000) });
