// The packed SDK, installed in an empty directory, runs the code of its guides.
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Webhook } from 'standardwebhooks';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { create } from './server/support.js';
import { cluster, run } from './support/devices.js';
import { start } from './support/process.js';
import { unusedUrl } from './support/servers.js';

const sdk = fileURLToPath(new URL('..', import.meta.url));
const cwd = mkdtempSync(join(tmpdir(), 'kindred-package-'));
// `npm test` exports its own project's settings, which must not apply to the empty directory.
const inherited = Object.entries(process.env).filter(([name]) => !/^npm_(package|config_local)_/.test(name));
const env = {
  ...Object.fromEntries(inherited),
  FORCE_COLOR: '0',
  KINDRED_URL: cluster.url,
  KINDRED_BACKEND_URL: cluster.backend.urls.join(),
  KINDRED_BACKEND_KEY: cluster.backend.key,
  KINDRED_WEBHOOK_SECRET: `whsec_${btoa('s'.repeat(32))}`,
};

beforeAll(async () => {
  await run('npm', ['pack', '--pack-destination', cwd], { cwd: sdk, env });
  await install(join(cwd, readdirSync(cwd)[0]));
}, 300_000);
afterAll(() => rmSync(cwd, { recursive: true }));

async function install(...packages: string[]): Promise<void> {
  await run('npm', ['install', '--prefix', cwd, '--prefer-offline', '--no-audit', ...packages], { cwd, env });
}

function codeOf(guide: string): string[] {
  const text = readFileSync(join(cwd, 'node_modules/@kindred/sdk', guide), 'utf8');
  return Array.from(text.matchAll(/```js\n(.*?)```/gs), (match) => match[1]);
}

function node(args: string[], variables: Record<string, string> = {}) {
  const program = start(process.execPath, args, { cwd, env: { ...env, ...variables } });
  onTestFinished(() => program.stop());
  return program;
}

test("the README's code links a device", async () => {
  const [companionCode, phoneCode] = codeOf('README.md');
  expect(companionCode.trim().split('\n').length).toBeLessThanOrEqual(15);
  writeFileSync(join(cwd, 'companion.mjs'), companionCode);
  writeFileSync(join(cwd, 'phone.mjs'), phoneCode);

  const killed = node(['companion.mjs']);
  const qr = await killed.nextLine();
  await killed.stop('SIGKILL');
  const [companion, phone] = [node(['companion.mjs']), node(['phone.mjs', qr])];
  expect(await phone.nextLine()).toBe("Approved Ann's laptop");
  let line = await companion.nextLine();
  while (line.startsWith('kindred://')) line = await companion.nextLine();
  expect(line).toBe('Linked to ann');
  expect(await Promise.all([companion.closed, phone.closed])).toEqual([0, 0]);
  expect(await node(['companion.mjs']).nextLine()).toBe('Linked to ann');
});

test('the React entry point is a client module, and installs no React', () => {
  const code = readFileSync(join(cwd, 'node_modules/@kindred/sdk/dist/react.js'), 'utf8');
  expect(code.replace(/^\/\*.*?\*\/\s*/s, '')).toMatch(/^'use client'/);
  expect(readdirSync(join(cwd, 'node_modules'))).not.toContain('react');
});

test('the code of SERVER.md checks requests, sockets and webhooks', async () => {
  const { packages } = JSON.parse(readFileSync(join(sdk, 'package-lock.json'), 'utf8'));
  await install(...['express', 'ws'].map((name) => `${name}@${packages[`node_modules/${name}`].version}`));
  const { port } = new URL(await unusedUrl());
  const [serverCode, deviceCode] = codeOf('SERVER.md').map((code) => code.replaceAll('3000', port));
  writeFileSync(join(cwd, 'server.mjs'), serverCode);
  writeFileSync(join(cwd, 'device.mjs'), deviceCode);

  const server = node(['server.mjs'], { PORT: port });
  expect(await server.nextLine()).toBe('Listening');
  const device = node(['device.mjs', 'bea']);
  let output = '';
  while (!/^\d+\n/m.test(output)) output += `${await device.nextLine()}\n`;
  expect(output).toMatch(
    /account: 'bea',\s+id: '\w{32}',\s+role: 'companion',\s+generation: 0\s}\nbea: hello\n4401\n$/,
  );

  await deliverSessionEnd('bea', `http://localhost:${port}/webhook`);
  expect(await server.nextLine()).toBe('session.ended bea');
});

/** The shared cluster has no webhook, so this signs the event from its stream. */
async function deliverSessionEnd(account: string, url: string): Promise<void> {
  const { kindred } = create({ backendUrl: cluster.backend.urls, backendKey: cluster.backend.key });
  for await (const event of kindred.events({ sinceMs: 0 })) {
    if (event.type !== 'session.ended' || event.data.account !== account) continue;
    const body = JSON.stringify(event);
    const now = new Date();
    const headers = {
      'webhook-id': event.id,
      'webhook-timestamp': String(Math.floor(now.getTime() / 1_000)),
      'webhook-signature': new Webhook(env.KINDRED_WEBHOOK_SECRET).sign(event.id, now, body),
    };
    await fetch(url, { method: 'POST', headers, body });
    return;
  }
}
