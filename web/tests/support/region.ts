// The outage of one region. It takes a fourth node, because with three, all shards lose their quorum together.

import { execFile } from 'node:child_process';
import { mkdir, readFile, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { expect } from 'vitest';
import { freePort } from '../../../sdk/test/support/ports';
import { cluster, ctl, kill, start, type Node } from './cluster';
import { eventually } from './eventually';

/** Gives two votes of the region's shard to nodes that it then kills. The fourth node stays in the cluster. */
export async function failRegion(region: string): Promise<void> {
  const home = cluster.nodes.find((node) => node.region === region);
  const other = cluster.nodes.find((node) => node !== home);
  if (!home || !other) throw new Error(`the cluster has no region ${region}`);

  // Otherwise the balancer could give the fourth node a vote in any shard.
  const shards: { shard: number; region: string }[] = (await ctl('shard', 'list')).shards;
  await Promise.all(shards.map(({ shard }) => place(shard, cluster.nodes)));
  const fourth = await addNodeBeside(home);
  for (const { shard } of shards.filter((shard) => shard.region === region)) await place(shard, [home, fourth, other]);
  [home, fourth].forEach(kill);
}

/** The command does not wait for a node that has registered but is not reachable yet. */
function place(shard: number, voters: Node[]): Promise<void> {
  const names = voters.map(({ name }) => name).sort();
  return eventually(async () => {
    const { shards } = await ctl('shard', 'move', String(shard), '--to', names.join(','));
    const members: { node: string; votes: boolean }[] = shards[0].members;
    expect(members.flatMap(({ node, votes }) => (votes ? node : [])).sort()).toEqual(names);
  });
}

async function addNodeBeside(sibling: Node): Promise<Node> {
  const name = `${sibling.region}-1`;
  const dir = join(dirname(sibling.dir), name);
  await promisify(execFile)(cluster.binary, ['certificates', '--out', cluster.tls, '--nodes', name]);
  const address = `127.0.0.1:${await freePort()}`;
  const config = (await readFile(join(sibling.dir, 'kindred.toml'), 'utf8'))
    .replaceAll(`/${sibling.name}`, `/${name}`)
    .replace(`name = "${sibling.name}"`, `name = "${name}"\naddress = "${address}"`)
    .replace(/^node = .*/m, `node = "${address}"`)
    .replace(/^(gateway|operations|web|backend) = .*/gm, '$1 = "127.0.0.1:0"');
  await mkdir(dir);
  await writeFile(join(dir, 'kindred.toml'), config);
  return start({ ...sibling, name, dir });
}
