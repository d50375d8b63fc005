// Bundles the command and the login page with the SDK, which is not in a registry.
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import process from 'node:process';
import { build } from 'esbuild';

process.chdir(dirname(import.meta.dirname));
const { dependencies } = JSON.parse(readFileSync('package.json', 'utf8'));
const common = { absWorkingDir: process.cwd(), bundle: true, format: 'esm', metafile: true, write: false };
const results = await Promise.all([
  build({
    ...common,
    entryPoints: ['src/cli.ts'],
    outdir: 'dist',
    platform: 'node',
    splitting: true,
    target: 'node20',
    external: Object.keys(dependencies),
  }),
  build({
    ...common,
    entryPoints: ['src/browser/login.ts', 'src/browser/style.css'],
    outdir: 'dist/assets',
    target: 'es2022',
    minify: true,
  }),
]);

/** Atomic, because one test suite may build while another runs the command. */
function write(path, contents) {
  const temporary = join('node_modules', `.build-${process.pid}`);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(temporary, contents, { mode: path.endsWith('cli.js') ? 0o755 : 0o644 });
  renameSync(temporary, path);
}

function notice(directory) {
  const { name, version, license } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8'));
  const file = readdirSync(directory).find((file) => /^licen[cs]e/i.test(file));
  return `${name} ${version} (${license})\n\n${file ? readFileSync(join(directory, file), 'utf8') : ''}`;
}

const outputs = results.flatMap(({ outputFiles }) => outputFiles);
for (const { path, contents } of outputs) write(path, contents);
const isStale = (file) => file.endsWith('.js') && !outputs.some(({ path }) => path.endsWith(file));
for (const file of readdirSync('dist').filter(isStale)) rmSync(join('dist', file), { force: true });

const inputs = results.flatMap(({ metafile }) => Object.keys(metafile.inputs));
const bundled = new Set(inputs.flatMap((path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []));
write('dist/LICENSES.txt', [...bundled].sort().map(notice).join('\n\n'));
