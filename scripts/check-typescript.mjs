// Runs the type checker, ESLint and Prettier on TypeScript packages.
//   node scripts/check-typescript.mjs DIRECTORY...
// The tools' own commands take far more CPU time: `tsc` and ESLint would each build the package's program, and
// every package would check the SDK's sources again.
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join, relative, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const SDK = fileURLToPath(new URL('../sdk', import.meta.url));

/** A package without its own copy of a tool uses the SDK's. */
function load(directory, name) {
  const require = createRequire(import.meta.url);
  return require(require.resolve(name, { paths: [directory, SDK] }));
}

/** Returns the package's program and its type errors. */
function checkTypes(directory) {
  const ts = load(directory, 'typescript');
  // The SDK's own tsconfig.json is for its build, and omits the examples.
  const file = join(directory, directory === SDK ? 'examples' : '', 'tsconfig.json');
  if (!existsSync(file)) return { report: '' };
  const config = ts.getParsedCommandLineOfConfigFile(file, {}, ts.sys);
  const program = ts.createProgram(config.fileNames, config.options);
  const isOwn = ({ fileName }) =>
    !fileName.includes('/node_modules/') && (directory === SDK || !fileName.startsWith(`${SDK}/src/`));
  const sources = program.getSourceFiles().filter(isOwn);
  const errors = [...config.errors, ...program.getOptionsDiagnostics(), ...program.getGlobalDiagnostics()];
  for (const source of sources) {
    errors.push(...program.getSyntacticDiagnostics(source), ...program.getSemanticDiagnostics(source));
  }
  const host = ts.createCompilerHost(config.options);
  return { program, report: ts.formatDiagnostics(errors, host) };
}

async function lint(directory, program) {
  const { ESLint } = load(directory, 'eslint');
  const overrideConfig = program && {
    files: program.getRootFileNames().map((name) => relative(directory, name)),
    languageOptions: { parserOptions: { projectService: false, programs: [program] } },
  };
  const eslint = new ESLint({ cwd: directory, overrideConfig });
  const formatter = await eslint.loadFormatter();
  return formatter.format(await eslint.lintFiles('.'));
}

function isFormatted(directories) {
  const ignoreFiles = directories.flatMap((directory) =>
    ['.gitignore', '.prettierignore'].map((name) => `--ignore-path=${join(directory, name)}`),
  );
  const prettier = join(SDK, 'node_modules/.bin/prettier');
  return spawnSync(prettier, ['--check', ...ignoreFiles, ...directories], { stdio: 'inherit' }).status === 0;
}

const directories = process.argv.slice(2).map((directory) => resolve(directory));
for (const directory of directories) {
  const { program, report } = checkTypes(directory);
  const problems = report + (await lint(directory, program));
  process.stderr.write(problems);
  if (problems) process.exitCode = 1;
}
if (!isFormatted(directories)) process.exitCode = 1;
