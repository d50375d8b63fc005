import cors from '@fastify/cors';
import { createKindredServer, type Session, WebhookError } from '@kindred/sdk/server';
import Fastify from 'fastify';

declare module 'http' {
  interface IncomingMessage {
    kindred?: Session;
  }
}

const kindred = createKindredServer();
const guard = kindred.express();
const app = Fastify();

app.register(cors, { origin: process.env.APP_URL ?? [], exposedHeaders: ['DPoP-Nonce', 'WWW-Authenticate', 'Date'] });
app.register(async (api) => {
  api.addHook('onRequest', (request, reply, done) => {
    // A refusal is written to the raw response, and needs the CORS headers too.
    for (const [name, value] of Object.entries(reply.getHeaders())) reply.raw.setHeader(name, value!);
    guard(request.raw, reply.raw, (error) => done(error as Error | undefined));
  });
  api.get('/api/me', async (request) => request.raw.kindred);
});

app.register(async (webhooks) => {
  // The signature covers the raw body.
  webhooks.addContentTypeParser('application/json', { parseAs: 'buffer' }, (_request, body, done) => done(null, body));
  webhooks.post<{ Body?: Buffer }>('/webhook', async (request, reply) => {
    try {
      console.log(kindred.verifyWebhook(request.body ?? '', request.headers).type);
      return reply.code(204).send();
    } catch (error) {
      if (error instanceof WebhookError) return reply.code(400).send(error.message);
      throw error;
    }
  });
});

await app.listen({ port: Number(process.env.PORT ?? 3000) });
