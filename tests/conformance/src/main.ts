// The conformance suite's command. cases/ has what it checks, and harness/ how.
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { CASES } from './cases/index.js';
import { Adapter } from './harness/adapter.js';
import { Cluster } from './harness/cluster.js';
import { report, type Result, runCases } from './harness/runner.js';
import { bundle, ROOT, shellCommand } from './paths.js';

const USAGE = `Usage: tests/conformance/run [OPTIONS]

Drives clients against a new cluster. KINDRED_BIN must name the kindred binary.

  --adapter COMMAND   A shell command that starts an adapter, or one of the built-in names; repeatable
                      [default: typescript and android]
  --role ROLE         Test the clients as primary or as companion; repeatable
                      [default: both for the built-in adapters, and otherwise primary]
  --only TEXT         Run only the cases whose name contains the text; repeatable
  --timeout SECONDS   The deadline of each call, 1 to 3600 [default: 90]
  --verbose           Print the requests of every case
  --list              Print the names of the cases
  --help              Print this text

The exit status is 0 if all cases pass, 1 if one fails, and 2 if the suite cannot run.`;

const BUILT_IN = ['typescript', 'android'];
const ROLES = ['primary', 'companion'];

const OPTIONS = {
  adapter: { type: 'string', multiple: true },
  role: { type: 'string', multiple: true },
  only: { type: 'string', multiple: true },
  timeout: { type: 'string', default: '90' },
  verbose: { type: 'boolean' },
  list: { type: 'boolean' },
  help: { type: 'boolean' },
} as const;

function adapterFor(command: string, index: number): Adapter {
  if (!command.trim()) throw new Error('--adapter is empty; give the command that starts the adapter');
  if (command === 'typescript') {
    return new Adapter(command, shellCommand(process.execPath, bundle('adapters/typescript')));
  }
  if (command !== 'android') return new Adapter(`adapter-${index + 1}`, command);
  const script = join(ROOT, 'scripts/android');
  // The first run compiles the adapter, which must not count against the deadline of a call.
  execFileSync(script, ['adapter'], { stdio: ['ignore', process.stderr, process.stderr] });
  return new Adapter(command, shellCommand(script, 'adapter'));
}

async function main(): Promise<number> {
  const { values } = parseArgs({ options: OPTIONS });
  const { adapter = BUILT_IN, only = [''], timeout, verbose, list, help } = values;
  const roles = values.role ?? (adapter.every((name) => BUILT_IN.includes(name)) ? ROLES : ['primary']);
  if (roles.some((role) => !ROLES.includes(role))) throw new Error('--role must be primary or companion');
  const available = CASES.filter(({ role = 'primary' }) => roles.includes(role));
  const unmatched = only.find((text) => !available.some(({ name }) => name.includes(text)));
  if (unmatched !== undefined) throw new Error(`no case has "${unmatched}" in its name; check --list and --role`);
  const cases = available.filter(({ name }) => only.some((text) => name.includes(text)));
  if (help || list) {
    console.log(help ? USAGE : cases.map(({ name }) => name).join('\n'));
    return 0;
  }
  const seconds = Number(timeout);
  if (!(seconds >= 1 && seconds <= 3600)) throw new Error(`--timeout must be 1 to 3600 seconds, not "${timeout}"`);
  const binary = process.env.KINDRED_BIN;
  if (!binary) throw new Error('set KINDRED_BIN to the kindred binary, or run `make conformance`');

  const adapters = adapter.map(adapterFor);
  const cluster = await Cluster.start(binary);
  let [passed, failed] = [0, 0];
  const onResult = (result: Result) => {
    if (result.failure) failed++;
    else passed++;
    console.log(report(result, verbose));
  };
  const run = { cluster, timeoutMs: Math.round(seconds * 1000), onResult };
  await runCases(run, adapters, cases).finally(() => cluster.stop());
  const skipped = cases.length * adapters.length - passed - failed;
  console.log(`${passed} passed, ${failed} failed${skipped ? `, ${skipped} skipped because \`open\` failed` : ''}`);
  return failed > 0 ? 1 : 0;
}

process.exitCode = await main().catch((error: Error) => {
  console.error(`conformance: ${error.message}`);
  return 2;
});
