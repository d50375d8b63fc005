import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, onTestFinished, test } from 'vitest';
import { cluster, run, temporaryDirectory } from './support/devices.js';
import { start } from './support/process.js';

const sdk = fileURLToPath(new URL('..', import.meta.url));

test("the packed SDK links a device by running its README's code", { timeout: 300_000 }, async () => {
  const [packed, cwd] = [temporaryDirectory(), temporaryDirectory()];
  // `npm test` exports its own project's settings, which must not apply to the empty directory.
  const inherited = Object.entries(process.env).filter(([name]) => !/^npm_(package|config_local)_/.test(name));
  const env = { ...Object.fromEntries(inherited), KINDRED_URL: cluster.url };
  await run('npm', ['pack', '--pack-destination', packed], { cwd: sdk, env });
  await run('npm', ['install', '--prefix', cwd, '--prefer-offline', join(packed, readdirSync(packed)[0])], {
    cwd,
    env,
  });

  const readme = readFileSync(join(cwd, 'node_modules/@kindred/sdk/README.md'), 'utf8');
  const [companionCode, phoneCode] = Array.from(readme.matchAll(/```js\n(.*?)```/gs), (match) => match[1]);
  expect(companionCode.trim().split('\n').length).toBeLessThanOrEqual(15);
  writeFileSync(join(cwd, 'companion.mjs'), companionCode);
  writeFileSync(join(cwd, 'phone.mjs'), phoneCode);
  const node = (...args: string[]) => {
    const program = start(process.execPath, args, { cwd, env });
    onTestFinished(() => program.stop());
    return program;
  };

  const killed = node('companion.mjs');
  const qr = await killed.nextLine();
  await killed.stop('SIGKILL');
  const [companion, phone] = [node('companion.mjs'), node('phone.mjs', qr)];
  expect(await phone.nextLine()).toBe("Approved Ann's laptop");
  let line = await companion.nextLine();
  while (line.startsWith('kindred://')) line = await companion.nextLine();
  expect(line).toBe('Linked to ann');
  expect(await Promise.all([companion.closed, phone.closed])).toEqual([0, 0]);
  expect(await node('companion.mjs').nextLine()).toBe('Linked to ann');
});
