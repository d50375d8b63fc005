// What an operator, or an accident, does to the shared cluster.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';
import { expect, inject, onTestFinished } from 'vitest';
import { eventually } from './eventually';
import { NODE_ENVIRONMENT } from './setup';

export const cluster = inject('cluster');

export type Node = (typeof cluster.nodes)[number];
const stopped = new Set<Node>();

/** Runs `kindred ctl` and returns its JSON output. */
export async function ctl(...args: string[]) {
  const address = cluster.nodes.flatMap((node) => (stopped.has(node) ? [] : node.gateway)).join(',');
  const options = ['ctl', '--address', address, '--tls', cluster.tls, '--output', 'json'];
  const { stdout } = await promisify(execFile)(cluster.binary, [...options, ...args], { timeout: 60_000 });
  return JSON.parse(stdout);
}

/** Calls the backend API, as the app's server would. */
export async function backend(call: string, body: object): Promise<void> {
  const headers = { authorization: `Bearer ${cluster.backend.key}`, 'content-type': 'application/json' };
  await eventually(async () => {
    const reply = await fetch(`${cluster.backend.urls[0]}/v1/${call}`, {
      method: 'POST',
      headers,
      body: JSON.stringify(body),
    });
    expect(reply.status, await reply.text()).toBe(200);
  });
}

/** Rolls a policy out to everyone. `ctl('rollout', 'rollback')` undoes it. */
export async function rollOut(policy: string): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), 'kindred-plan-'));
  const file = join(directory, 'plan.toml');
  await writeFile(file, `[policy]\n${policy}\n[[stages]]\npercent = 50\nbake = "1s"\nmin_attempts = 0\n`);
  await ctl('rollout', 'start', file).finally(() => rm(directory, { recursive: true }));
  await eventually(async () => expect((await ctl('rollout', 'status')).rollouts[0].state).toBe('completed'));
  // A node learns of the completion a moment later. An operator's change returns only once all nodes know of it.
  const { incident } = await ctl('incident', 'open', '--message', 'barrier');
  await ctl('incident', 'close', String(incident.id));
}

/** Starts a second gateway for the current test, and returns its URL. */
export async function startGateway(...flags: string[]): Promise<string> {
  const nodes = cluster.nodes.map((node) => node.gateway).join(',');
  const args = ['gateway', '--address', nodes, '--tls', cluster.tls, '--listen', '127.0.0.1:0', '--open-registration'];
  const gateway = spawn(cluster.binary, [...args, ...flags], { stdio: ['ignore', 'ignore', 'pipe'] });
  const exited = once(gateway, 'exit');
  onTestFinished(async () => {
    gateway.kill('SIGKILL');
    await exited;
  });
  const log: string[] = [];
  createInterface(gateway.stderr).on('line', (line) => log.push(line));
  return eventually(async () => {
    const address = /serving devices.*(127\.0\.0\.1:\d+)/.exec(log.join('\n'))?.[1];
    if (!address) throw new Error(`the gateway has not started: ${log.join('\n')}`);
    return `http://${address}`;
  });
}

/** The leader of the region's only shard. */
export function leaderOf(region: string): Promise<Node> {
  return eventually(async () => {
    const { shards } = await ctl('shard', 'list');
    const { leader } = shards.find((shard: { region: string }) => shard.region === region);
    const node = cluster.nodes.find((node) => node.name === leader && !stopped.has(node));
    if (!node) throw new Error(`the shard of ${region} has no leader`);
    return node;
  });
}

export function kill(node: Node): void {
  process.kill(node.pid, 'SIGKILL');
  stopped.add(node);
}

/** With `--lifeline`, the node exits when this process does. */
export function start(node: Node): Node {
  const args = ['serve', '--config', join(node.dir, 'kindred.toml'), '--lifeline'];
  const { pid } = spawn(cluster.binary, args, { env: NODE_ENVIRONMENT, stdio: ['pipe', 'ignore', 'ignore'] });
  if (pid === undefined) throw new Error(`cannot start ${node.name}`);
  return Object.assign(node, { pid });
}

export function restartStopped(): void {
  stopped.forEach(start);
  stopped.clear();
}

export function killAll(): void {
  cluster.nodes.filter((node) => !stopped.has(node)).forEach(kill);
}
