import { execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

export const RECIPES = join(import.meta.dirname, '../..');
const STARTUP_MS = 120_000;
const INSTALL_MS = 600_000;
const STOP_MS = 15_000;
type Variables = Record<string, string>;

function options(variables: Variables) {
  const env = { ...process.env, NODE_ENV: 'production' as const, NEXT_TELEMETRY_DISABLED: '1' };
  return { cwd: RECIPES, env: { ...env, ...variables } };
}

export async function run([command, ...args]: string[], variables: Variables = {}): Promise<string> {
  return (await promisify(execFile)(command, args, { ...options(variables), timeout: INSTALL_MS })).stdout.trim();
}

const taken = new Set<number>();

/** The port is below the ephemeral range, so that no connection takes it before its server starts. */
export async function freeUrl(): Promise<string> {
  for (;;) {
    const port = randomInt(12_000, 20_000);
    if (taken.has(port)) continue;
    taken.add(port);
    const probe = createServer().listen(port, 'localhost');
    if (!(await once(probe, 'listening').catch(() => false))) continue;
    await once(probe.close(), 'close');
    return `http://localhost:${port}`;
  }
}

export class Processes {
  readonly #stops: (() => Promise<unknown>)[] = [];
  /** What all of them have printed. */
  log = '';

  /** Waits until `url` answers, or without one until the program has printed a line. Returns that line. */
  async start([command, ...args]: string[], variables: Variables = {}, url?: string): Promise<string> {
    const child = spawn(command, args, { ...options(variables), stdio: ['ignore', 'pipe', 'pipe'] });
    const exited = once(child, 'exit').catch((error) => (this.log += error));
    let output = '';
    child.stdout.on('data', (data) => (output += data));
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => (this.log += data));
    this.#stops.push(() => {
      child.kill();
      const timer = setTimeout(() => child.kill('SIGKILL'), STOP_MS);
      return exited.finally(() => clearTimeout(timer));
    });
    const signal = AbortSignal.timeout(STARTUP_MS);
    while (child.exitCode === null && !signal.aborted) {
      const isUp = url
        ? await fetch(url, { method: 'HEAD', redirect: 'manual', signal }).catch(() => false)
        : output.includes('\n');
      if (isUp) return output.split('\n')[0];
      await sleep(100);
    }
    throw new Error(`${command} ${args.join(' ')} has not started:\n${this.log}`);
  }

  async stop(): Promise<void> {
    await Promise.all(this.#stops.map((stop) => stop()));
  }
}
