// The HTTP listener: health checks, and the translation from a proxy's request to the issuer's URL.
import { once } from 'node:events';
import { createServer, type RequestListener, type Server, type ServerResponse } from 'node:http';
import proxyAddress from 'proxy-addr';
import { type Config, pathPrefix } from './config.js';
import { SECOND_MS } from './limits.js';
import type { Services } from './services.js';

/** The idle timeout exceeds the 60 s of common balancers, which would otherwise reuse a closing connection. */
const TIMEOUTS = { headersTimeout: 10 * SECOND_MS, requestTimeout: 30 * SECOND_MS, keepAliveTimeout: 75 * SECOND_MS };

export async function listen({ host, port }: Config['listen'], handler: RequestListener): Promise<Server> {
  const server = createServer(TIMEOUTS, handler);
  await once(server.listen(port, host), 'listening').catch((cause: unknown) => {
    throw new Error(`cannot listen on ${host}:${port}; choose another address or port`, { cause });
  });
  return server;
}

/** Finishes the requests in progress. */
export async function drain(server: Server): Promise<void> {
  const timer = setInterval(() => server.closeIdleConnections(), 50);
  await once(server.close(), 'close');
  clearInterval(timer);
}

export function route(services: Services, next: RequestListener): RequestListener {
  const { config } = services;
  const { protocol, host } = new URL(config.issuer);
  const prefix = pathPrefix(config);
  return (request, response) => {
    let target = request.url === prefix ? '/' : (request.url ?? '');
    if (target.startsWith(`${prefix}/`)) target = target.slice(prefix.length);
    if (!target.startsWith('/')) return void response.writeHead(400).end();
    if (target === '/healthz') return void response.end('ok\n');
    if (target === '/readyz') return void reportReadiness(services, response);
    // URLs and cookies follow from the issuer alone, so a proxy needs no headers, and a caller can forge none.
    Object.assign(request.headers, {
      'x-forwarded-for': proxyAddress(request, config.trusted_proxies),
      'x-forwarded-proto': protocol.slice(0, -1),
      'x-forwarded-host': host,
    });
    next(Object.assign(request, { url: target, baseUrl: prefix }), response);
  };
}

/** An outage of Kindred must not take the instance out of its balancer, because refreshes still work. */
async function reportReadiness({ database, kindred }: Services, response: ServerResponse): Promise<void> {
  const isReady = await database.query`SELECT 1`.then(Boolean, () => false);
  response.writeHead(isReady ? 200 : 503, { 'content-type': 'application/json' });
  response.end(JSON.stringify({ database: isReady, revocations_age_ms: kindred.revocationsAgeMs ?? null }));
}
