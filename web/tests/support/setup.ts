// Starts the cluster that all tests share.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { resolve } from 'node:path';
import { createInterface } from 'node:readline';
import type { TestProject } from 'vitest/node';

const START_TIMEOUT_MS = 120_000;
/** Long enough to object on a busy machine, and short enough to wait for. */
const RECOVERY_WAIT = '20s';
export const NODE_ENVIRONMENT = { ...process.env, KINDRED_ACCOUNTS__JOIN: 'allowed' };

export interface DevCluster {
  binary: string;
  url: string;
  console_url: string;
  tls: string;
  backend: { urls: string[]; key: string };
  nodes: { name: string; region: string; gateway: string; dir: string; pid: number }[];
}

declare module 'vitest' {
  export interface ProvidedContext {
    cluster: DevCluster;
  }
}

export default async function setup(project: TestProject) {
  const { cluster, stop } = await startCluster();
  project.provide('cluster', cluster);
  return stop;
}

export async function startCluster(...flags: string[]): Promise<{ cluster: DevCluster; stop: () => Promise<void> }> {
  const { KINDRED_BIN: binary = 'kindred', KINDRED_DEMO_ASSETS: assets } = process.env;
  const args = ['dev', '--port', '0', '--output', 'json', '--recovery-wait', RECOVERY_WAIT, ...flags];
  if (assets) args.push('--demo-assets', resolve(assets));
  const dev = spawn(binary, args, { env: NODE_ENVIRONMENT, stdio: ['ignore', 'pipe', 'inherit'] });
  await once(dev, 'spawn').catch((cause) => {
    throw new Error(`cannot run ${binary}: set KINDRED_BIN to the kindred binary`, { cause });
  });
  const exited = once(dev, 'exit');
  const stop = async () => {
    dev.kill('SIGINT');
    await exited;
  };
  try {
    const [line] = await Promise.race([
      once(createInterface(dev.stdout), 'line', { signal: AbortSignal.timeout(START_TIMEOUT_MS) }),
      exited.then(([code]) => Promise.reject(new Error(`kindred dev exited with status ${code}`))),
    ]);
    return { cluster: { binary, ...JSON.parse(line) }, stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
