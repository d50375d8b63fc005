import { mkdirSync, readFileSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { expect, test } from 'vitest';
import { kindredBin } from '../../sdk/test/support/process.js';
import {
  backChannel,
  backend,
  discover,
  launch,
  logIn,
  newDevice,
  run,
  startProvider,
  temporaryDirectory,
  WIKI,
} from './support/index.js';

async function startCluster(data: string) {
  const args = ['dev', '--data', data, '--port', '0', '--output', 'json', '--log', 'error'];
  const { log, stop } = await launch(kindredBin(), args, '"backend"', { killSignal: 'SIGTERM' });
  const cluster = JSON.parse(/^.*"backend".*$/m.exec(log())![0]);
  const kindred = { gateway_url: cluster.url, backend_url: cluster.backend.urls, backend_key: cluster.backend.key };
  return { ...cluster, kindred, stop };
}

test('after a restore of the cluster, an unlink is repeated, a lost link ends, and other logins stay', async () => {
  const cwd = temporaryDirectory();
  const backup = (...args: string[]) => run(kindredBin(), ['ctl', 'backup', ...args], { cwd });
  const location = [join(cwd, 'backups'), '--backup-key', 'key'];
  const before = await startCluster(join(cwd, 'cluster'));
  const logouts = await backChannel();
  const provider = await startProvider({
    clients: [{ ...WIKI, backchannel_logout_uri: logouts.url }],
    kindred: before.kindred,
  });
  const wiki = await discover(provider.issuer);
  const phone = await newDevice({ url: before.url });
  await phone.register({ account: 'ann' });
  const kept = await logIn(wiki, phone);
  const ended = await logIn(wiki, phone);
  mkdirSync(join(cwd, 'backups'));
  await backup('key', '--out', 'key');
  await backup('save', ...location, '--address', before.nodes[0].gateway, '--tls', before.tls);
  const lost = await logIn(wiki, phone);
  // The provider has read events from after the backup once it reports these two.
  for (const { id } of [ended, await logIn(wiki, phone)]) {
    await phone.unlink(id);
    await expect.poll(() => logouts.accepted).toContain(id);
  }

  await before.stop();
  await kept.expectLive();
  await provider.stop();
  for (const { dir } of before.nodes) {
    const [, data] = /^data_dir = "(.+)"/m.exec(readFileSync(join(dir, 'kindred.toml'), 'utf8'))!;
    rmSync(resolve(dir, data!), { recursive: true });
  }
  const restore = ['restore', ...location, '--config', join(before.nodes[0].dir, 'kindred.toml')];
  const { stdout, stderr } = await backup(...restore).catch((error) => error);
  await backup(...restore, .../--name \S+ --accept-loss \w+/.exec(stdout + stderr)![0].split(' '));
  const after = await startCluster(join(cwd, 'cluster'));
  await provider.start({ kindred: after.kindred });

  await expect.poll(() => logouts.accepted).toContain(lost.id);
  const server = backend(after.backend);
  await expect
    .poll(() => server.listSessions('ann'))
    .toMatchObject({ sessions: [{ role: 'primary' }, { id: kept.id }] });
  await kept.expectLive();
});
