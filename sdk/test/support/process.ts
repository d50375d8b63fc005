import { spawn, type SpawnOptions } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';

const DEADLINE_MS = 120_000;

export function kindredBin(): string {
  const path = process.env.KINDRED_BIN;
  if (!path) throw new Error('set KINDRED_BIN to the kindred binary, or run `make test-sdk`');
  return path;
}

/** Starts a program whose output is read line by line. */
export function start(command: string, args: string[], options: SpawnOptions = {}) {
  const child = spawn(command, args, { ...options, stdio: ['ignore', 'pipe', 'pipe'] });
  let errors = '';
  child.stderr!.on('data', (data) => (errors = (errors + data).slice(-4_000)));
  child.on('error', (error) => (errors += error.message));
  const closed = once(child, 'close').then(([code]) => code as number | null, Number);
  const lines = createInterface({ input: child.stdout! })[Symbol.asyncIterator]();
  return {
    closed,
    /** The end of its standard error. */
    errors: () => errors,
    async nextLine(): Promise<string> {
      const timer = setTimeout(() => child.kill(), DEADLINE_MS);
      const { done, value } = await lines.next().finally(() => clearTimeout(timer));
      if (done) throw new Error(`${command} ended with ${await closed}: ${errors}`);
      return value;
    },
    async stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<void> {
      child.kill(signal);
      const timer = setTimeout(() => child.kill('SIGKILL'), DEADLINE_MS);
      await closed.finally(() => clearTimeout(timer));
    },
  };
}
