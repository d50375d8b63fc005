// The SDK in a browser, against each backend package.

import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { fileURLToPath } from 'node:url';
import { build, type Rolldown } from 'vite';
import { expect } from 'vitest';
import { BACKENDS } from '../../sdk/test/support/backends';
import { changeWindows, test } from './support/browser';
import { cluster, startGateway } from './support/cluster';
import { WAIT_MS } from './support/eventually';

test('a browser calls each backend package over HTTP and a WebSocket', async ({ browser, onTestFinished }) => {
  const input = fileURLToPath(new URL('support/api-page.ts', import.meta.url));
  const bundle = await build({ logLevel: 'error', build: { write: false, minify: false, rolldownOptions: { input } } });
  const site = createServer(({ url }, response) => {
    const isScript = url === '/page.js';
    response.setHeader('content-type', isScript ? 'text/javascript' : 'text/html');
    response.end(
      isScript ? (bundle as Rolldown.RolldownOutput).output[0].code : '<script type=module src=page.js></script>',
    );
  });
  await once(site.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => site.close().closeAllConnections());
  const origin = `http://127.0.0.1:${(site.address() as AddressInfo).port}`;
  const gateway = await startGateway('--allow-origin', origin);

  for (const { name, start } of BACKENDS) {
    const { url: api, stop } = await start(cluster.backend);
    onTestFinished(stop);
    const page = await changeWindows(() => browser.newPage());
    onTestFinished(() => changeWindows(() => page.close()));
    const account = `${name}-${randomUUID()}`;
    await page.goto(`${origin}/?${new URLSearchParams({ gateway, api, account })}`);
    expect(await page.textContent('output', { timeout: WAIT_MS })).toBe(`${account},hello,4401`);
  }
});
