// Starts the whole example on loopback: an identity provider, a cluster, a public gateway and the app.
// Arguments go to `kindred dev`, as in `npm start -- --recovery-wait 0s`.

import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { serveApp } from '../backend/app.js';
import { createPages } from './pages.js';
import { startKindred, stopKindred } from './processes.js';
import { CLIENT_ID, createProvider } from './provider.js';
import { changePassword } from './users.js';

/** What `kindred dev --output json` prints. */
interface DevCluster {
  nodes: { gateway: string }[];
  tls: string;
  console_url: string;
  backend: { urls: string[]; key: string };
  webhook: { secret: string };
}

let closeBackend = () => Promise.resolve();
let isStopping = false;

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => stop());
process.on('uncaughtException', (error) => (console.error(error), stop(error)));

const [app, provider] = await Promise.all([listen(), listen()]);
provider.server.on('request', createProvider(provider.url, app.url));
const cluster = await startCluster();
const gateway = await startGateway(cluster);

process.env.KINDRED_BACKEND_URL = cluster.backend.urls.join(',');
process.env.KINDRED_BACKEND_KEY = cluster.backend.key;
process.env.KINDRED_WEBHOOK_SECRET = cluster.webhook.secret;
const pages = await createPages({ gateway, issuer: provider.url, clientId: CLIENT_ID });
const backend = serveApp(app.server, pages, changePassword);
closeBackend = backend.close;
await backend.ready();

console.log(`
Phone:     ${app.url}/phone
Computer:  ${app.url}/
Console:   ${cluster.console_url}
Ctrl-C stops the example and removes its data.`);

async function listen(): Promise<{ server: Server; url: string }> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { server, url: `http://127.0.0.1:${(server.address() as AddressInfo).port}` };
}

async function startCluster(): Promise<DevCluster> {
  const args = [
    ['dev', '--port', '0', '--output', 'json', '--reuse-deleted-ids'],
    ['--webhook', `${app.url}/webhooks/kindred`],
    process.argv.slice(2),
  ];
  // An error is also a line of JSON.
  return JSON.parse(await startKindred(args.flat(), /^\{.*"console_url":.*\}$/, stop)) as DevCluster;
}

/** The gateway inside `kindred dev` lets anyone register any account. This one asks for the provider's JWT. */
async function startGateway({ nodes, tls }: DevCluster): Promise<string> {
  const args = [
    ['gateway', '--address', nodes.map((node) => node.gateway).join(','), '--tls', tls],
    ['--listen', '127.0.0.1:0', '--allow-origin', app.url, '--require-dpop', '--log', 'info'],
    ['--jwt-issuer', provider.url, '--jwks', `${provider.url}/jwks`, '--jwt-audience', CLIENT_ID],
    ['--jwt-name-claim', 'name'],
  ];
  return `http://${await startKindred(args.flat(), /(?<=serving devices listen=)\S+/, stop)}`;
}

function stop(failure?: Error): void {
  if (isStopping) return;
  isStopping = true;
  if (failure) console.error(`The example stops: ${failure.message}`);
  void Promise.allSettled([closeBackend(), stopKindred()]).then(() => process.exit(failure ? 1 : 0));
}
