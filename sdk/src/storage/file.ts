import { mkdirSync, readFileSync, realpathSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { open, readFile, rename } from 'node:fs/promises';
import { uptime } from 'node:os';
import { join } from 'node:path';
import { KindredError, messageOf } from '../errors.js';
import type { KindredStorage } from './storage.js';

/** Open clients in this process, by directory. */
const clients = new Map<string, number>();

/**
 * Keeps the device in `directory`, which is created if needed. Its private key is stored unencrypted, in a file that
 * only the user can read. One process at a time may use the directory.
 *
 * The lock file holds a process id, so it does not separate worker threads, containers that share a volume, or two
 * processes that start together after a crash.
 *
 * @example
 * {@includeCode ../../examples/node.ts}
 */
export function fileStorage(directory: string): KindredStorage {
  const root = createDirectory(directory);
  const lock = join(root, 'lock');
  return {
    name: `file:${root}`,
    jsonOnly: true,
    open() {
      const count = clients.get(root) ?? 0;
      if (count === 0) acquire(lock);
      clients.set(root, count + 1);
      return Promise.resolve();
    },
    close() {
      const count = (clients.get(root) ?? 1) - 1;
      if (count > 0) clients.set(root, count);
      else if (clients.delete(root)) rmSync(lock, { force: true });
      return Promise.resolve();
    },
    get: (key) => readJson(join(root, `${key}.json`)),
    set: (key, value) => replace(root, `${key}.json`, JSON.stringify(value)),
  };
}

function createDirectory(directory: string): string {
  try {
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    return realpathSync(directory);
  } catch (cause) {
    const advice = `cannot create the directory ${directory} (${messageOf(cause)}); choose a writable one`;
    throw new KindredError('STORAGE_FAILED', advice, { cause });
  }
}

function hasCode(error: unknown, code: string): boolean {
  return (error as NodeJS.ErrnoException).code === code;
}

function acquire(lock: string): void {
  const create = () => writeFileSync(lock, String(process.pid), { flag: 'wx' });
  try {
    return create();
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error;
  }
  const owner = Number(readFileSync(lock, 'utf8'));
  // Process ids are reused after a reboot, and by a container that restarts.
  const isFromThisBoot = statSync(lock).mtimeMs > Date.now() - uptime() * 1000;
  if (isFromThisBoot && owner > 0 && owner !== process.pid && isRunning(owner)) {
    const advice = `process ${owner} holds ${lock}; stop it, or give each process its own directory`;
    throw new KindredError('STORAGE_FAILED', advice);
  }
  rmSync(lock, { force: true });
  create();
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return hasCode(error, 'EPERM');
  }
}

async function readJson(path: string): Promise<unknown> {
  try {
    return JSON.parse((await readFile(path, 'utf8')).replace(/^\ufeff/, ''));
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined;
    // The parser's message quotes the text, which holds the private key.
    throw error instanceof SyntaxError ? new Error(`${path} is not valid JSON`) : error;
  }
}

async function replace(directory: string, name: string, text: string): Promise<void> {
  const temporary = join(directory, `${name}.tmp`);
  const file = await open(temporary, 'w', 0o600);
  try {
    await file.writeFile(text);
    await file.sync();
  } finally {
    await file.close();
  }
  await rename(temporary, join(directory, name));
  // Windows cannot sync a directory.
  if (process.platform === 'win32') return;
  const parent = await open(directory, 'r');
  await parent.sync().finally(() => parent.close());
}
