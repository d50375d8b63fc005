// Installs the npm packages that are missing, and this checkout's SDK as a user gets it: compiled, behind its exports.
import { execFileSync } from 'node:child_process';
import { copyFileSync, readdirSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';

const root = join(import.meta.dirname, '../../../..');
const changedAt = (...path) => statSync(join(root, ...path), { throwIfNoEntry: false })?.mtimeMs ?? 0;
const run = (directory, command, ...args) =>
  execFileSync(command, args, { cwd: join(root, directory), stdio: 'inherit' });

for (const directory of ['sdk', 'oidc', 'examples/recipes']) {
  if (changedAt(directory, 'node_modules/.package-lock.json') < changedAt(directory, 'package-lock.json')) {
    run(directory, 'npm', 'ci', '--no-audit', '--no-fund');
  }
}

// Not sdk/dist, which the SDK's own tests delete and rebuild.
const installed = 'examples/recipes/node_modules/@kindred/sdk';
const sources = readdirSync(join(root, 'sdk/src'), { recursive: true }).map((file) => join('src', file));
const builtAt = changedAt(installed, 'package.json');
if (['package.json', 'tsconfig.json', 'src', ...sources].some((file) => changedAt('sdk', file) >= builtAt)) {
  const sdk = join(root, installed);
  rmSync(sdk, { recursive: true, force: true });
  run('sdk', 'node_modules/.bin/tsc', '--noCheck', '--outDir', join(sdk, 'dist'));
  symlinkSync('../../../../../sdk/node_modules', join(sdk, 'node_modules'));
  // Last, because it marks the build as complete.
  copyFileSync(join(root, 'sdk/package.json'), join(sdk, 'package.json'));
}
