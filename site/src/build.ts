// Builds the manual into site/out, and checks its links, anchors and diagrams.
//   --api DIRECTORY   includes the generated API references in that directory, as api/
//   --check           only checks, and saves the time of the search index

import { spawnSync } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { builtPages } from './browser.js';
import { checkDiagrams, checkLinks } from './checks.js';
import { OUTPUT, ROOT, tool, trackedFiles } from './repository.js';
import { Stage } from './stage.js';

/** Returns mdBook's warnings, such as that of a `<placeholder>` which a browser would hide. */
function runMdbook(input: string, output: string, hasSearch: boolean): string[] {
  const env = {
    ...process.env,
    MDBOOK_LOG: 'warn,mdbook_html::html_handlebars::search=error',
    MDBOOK_OUTPUT__HTML__SEARCH__ENABLE: String(hasSearch),
  };
  const { status, stderr } = spawnSync(tool('mdbook'), ['build', input, '--dest-dir', output], {
    env,
    encoding: 'utf8',
  });
  if (status !== 0) throw new Error(`mdBook failed: ${stderr}`);
  return stderr ? [stderr] : [];
}

const { api, check } = parseArgs({ options: { api: { type: 'string' }, check: { type: 'boolean' } } }).values;
const scratch = mkdtempSync(join(tmpdir(), 'kindred-site-'));
try {
  const output = check ? join(scratch, 'out') : OUTPUT;
  const stage = new Stage(scratch, trackedFiles(scratch), api !== undefined);
  stage.write();
  const warnings = runMdbook(scratch, output, !check);
  if (api) cpSync(resolve(ROOT, api), join(output, 'api'), { recursive: true });

  const markdownFiles = stage.pages.map(({ path }) => path);
  const problems = [
    ...stage.problems,
    ...warnings,
    ...checkLinks(ROOT, markdownFiles),
    ...checkLinks(output, builtPages(output)),
    ...(await checkDiagrams(stage.pages)),
  ];
  if (problems.length > 0) {
    console.error(problems.join('\n'));
    process.exitCode = 1;
  } else if (!check) {
    console.log(join(output, 'index.html'));
  }
} finally {
  rmSync(scratch, { recursive: true });
}
