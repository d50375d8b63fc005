import { once } from 'node:events';
import { Agent, request } from 'node:http';
import { type AddressInfo, connect, createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import { cluster, link, open, pair } from '../support/devices.js';
import { Proxy, startServer } from '../support/servers.js';

/** A watch with a younger token skips the queue. */
const NEW_TOKEN_MS = 11_000;
/** A gateway with a distant node and batches of one starts at most 100 watches per second. */
const CROWD = 2_000;

/** Returns an address at which a node's replies take longer than the gateway waits for a batch. */
async function distantNode(): Promise<string> {
  const { hostname, port } = new URL(`http://${cluster.nodes[0].gateway}`);
  const server = createServer((near) => {
    const far = near.pipe(connect(Number(port), hostname));
    far.on('data', (data) => setTimeout(() => near.write(data), 15)).on('error', () => near.destroy());
    near.on('error', () => far.destroy());
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/**
 * Keeps the gateway's queue full of empty requests. Returns once one has waited for seconds. With `fetch`, the crowd
 * would take so much CPU time that the devices in this process would miss their deadlines.
 */
function crowd(url: string, token: string, signal: AbortSignal): Promise<void> {
  const type = 'application/grpc-web+proto';
  const headers = { 'content-type': type, accept: `${type}; wait=25`, authorization: `Bearer ${token}` };
  const agent = new Agent({ keepAlive: true, maxFreeSockets: CROWD });
  signal.addEventListener('abort', () => agent.destroy());
  return new Promise((resolve) => {
    const keepCalling = () => {
      if (signal.aborted) return;
      request(`${url}/kindred.session.v1.Session/WatchAccount`, { method: 'POST', headers, agent }, (response) => {
        if (response.headers['content-type']?.includes('queued')) resolve();
        response.on('end', keepCalling).resume();
      })
        .on('error', () => {})
        .end(new Uint8Array(5));
    };
    for (let count = 0; count < CROWD; count++) keepCalling();
  });
}

test('a device in line says so, learns of its unlink there, and otherwise goes online in its turn', async () => {
  // The crowd shares one session, which may have a sixteenth of the requests of an address.
  const limits = ['--max-reconnects', '1', '--max-requests-per-address', String(32 * CROWD)];
  // The crowd repeats one request, which a DPoP proof would not allow.
  const access = ['--open-registration', '--allow-bearer-tokens'];
  const url = await startServer('gateway', ...access, '--address', await distantNode(), ...limits);
  const proxy = await Proxy.start(url);
  const { phone, laptop } = await pair({ url: proxy.url });
  const tablet = await open('tablet', { url: proxy.url });
  const { id } = await link(phone, tablet);
  const token = await phone.token();
  await sleep(NEW_TOKEN_MS);
  const others = new AbortController();
  onTestFinished(() => others.abort());
  await crowd(url, token, others.signal);

  proxy.goDown();
  proxy.comeBack();
  for (const device of [laptop, tablet]) {
    await expect.poll(() => device.state.busy?.advice).toContain('in line');
    expect(device.state.connection).toBe('reconnecting');
  }
  await phone.unlink(id);
  await expect.poll(() => tablet.state.status).toBe('signed-out');
  others.abort();
  await expect.poll(() => laptop.state.connection).toBe('online');
  await expect.poll(() => laptop.state.devices).toHaveLength(2);
});
