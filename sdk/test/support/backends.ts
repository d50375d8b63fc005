// The same app on each backend package, for the browsers and phones of web/tests.
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { fileURLToPath } from 'node:url';
import express from 'express';
import { WebSocketServer } from 'ws';
import { createKindredServer } from '../../src/server/index.js';
import type { Cluster } from './cluster.js';
import { start } from './process.js';

const CORS = {
  'access-control-allow-origin': '*',
  'access-control-allow-headers': 'Authorization, DPoP',
  'access-control-expose-headers': 'DPoP-Nonce, WWW-Authenticate, Date',
};

async function startNode({ urls, key }: Cluster['backend']) {
  const kindred = createKindredServer({ backendUrl: urls, backendKey: key });
  await kindred.ready();
  const app = express().use(({ method }, response, next) => {
    response.set(CORS);
    return method === 'OPTIONS' ? void response.end() : next();
  });
  app.use(kindred.express(), async (request, response) => {
    const { account } = request.kindred;
    if (request.path === '/leave') await kindred.signOutAll({ account, reason: 'left' });
    response.end(account);
  });
  const server = app.listen(0, '127.0.0.1');
  new WebSocketServer({ server }).on('connection', async (socket, request) => {
    if (await kindred.webSocket(socket, request)) socket.on('message', (text) => socket.send(String(text)));
  });
  await once(server, 'listening');
  const stop = () => kindred.close().finally(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, stop };
}

async function startPython({ urls, key }: Cluster['backend']) {
  const script = fileURLToPath(new URL('../../../scripts/python-package', import.meta.url));
  const env = { ...process.env, KINDRED_BACKEND_URL: urls.join(), KINDRED_BACKEND_KEY: key };
  const app = start(script, ['run', 'tests/echo_app.py'], { env });
  return { url: `http://127.0.0.1:${await app.nextLine()}`, stop: () => app.stop('SIGKILL') };
}

export const BACKENDS = [
  { name: 'Node', start: startNode },
  { name: 'Python', start: startPython },
];
