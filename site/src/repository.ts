// The files and tools of the checkout. Paths are relative to its root.

import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

export const ROOT = join(import.meta.dirname, '../..');
export const OUTPUT = join(ROOT, 'site/out');
export const MERMAID = join(ROOT, 'site/node_modules/@mermaid-js/tiny');

function outputOf(program: string, ...args: string[]): string {
  return execFileSync(program, args, { cwd: ROOT, encoding: 'utf8' }).trim();
}

export function read(path: string): string {
  return readFileSync(join(ROOT, path), 'utf8');
}

export function tool(name: string): string {
  return outputOf('scripts/tool', name);
}

/** Leaves out what Git does not track, so that a link to a directory cannot publish a local key file. */
export function trackedFiles(scratch: string): string[] {
  let args = ['ls-files', '-z'];
  // In a source archive, an empty repository applies the .gitignore files.
  if (!existsSync(join(ROOT, '.git'))) {
    const empty = join(scratch, 'git');
    outputOf('git', 'init', '--quiet', '--bare', empty);
    args = ['--git-dir', empty, '--work-tree', ROOT, ...args, '--others', '--exclude-standard'];
  }
  const paths = outputOf('git', ...args).split('\0');
  return paths.filter((path) => path && existsSync(join(ROOT, path)));
}
