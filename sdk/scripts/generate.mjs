// Generates src/gen from the protos. With --check, fails if the committed code differs, and changes nothing.
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import process from 'node:process';

function generate(output) {
  const { error, status } = spawnSync('buf', ['generate', '--output', output], { stdio: 'inherit' });
  if (error) throw new Error(`cannot run buf (${error.message}); put it on PATH`);
  if (status !== 0) throw new Error('buf generate failed');
}

function contents(root) {
  const directory = join(root, 'src/gen');
  const names = readdirSync(directory, { recursive: true }).filter((name) => name.endsWith('.ts'));
  return JSON.stringify(names.sort().map((name) => [name, readFileSync(join(directory, name), 'utf8')]));
}

function check() {
  const scratch = mkdtempSync(join(tmpdir(), 'kindred-sdk-'));
  try {
    generate(scratch);
    if (contents(scratch) !== contents('.')) throw new Error('sdk/src/gen is out of date; run `npm run generate`');
  } finally {
    rmSync(scratch, { recursive: true });
  }
}

try {
  if (process.argv.includes('--check')) check();
  else generate('.');
} catch (error) {
  process.stderr.write(`${error.message}\n`);
  process.exitCode = 1;
}
