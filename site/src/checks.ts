// Each check returns the problems that it finds.

import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { launch } from './browser.js';
import type { Page } from './markdown.js';
import { MERMAID, tool } from './repository.js';

/** In Markdown files, lychee derives anchors as GitHub does. Links to other sites are not followed. */
export function checkLinks(directory: string, files: string[]): string[] {
  const args = ['--offline', '--include-fragments', '--no-progress', '--mode', 'plain', ...files];
  const { status, stdout, stderr } = spawnSync(tool('lychee'), args, { cwd: directory, encoding: 'utf8' });
  return status === 0 ? [] : [stderr + stdout];
}

/** Mermaid's parser needs a browser. */
export async function checkDiagrams(pages: Page[]): Promise<string[]> {
  const problems = [];
  const browser = await launch();
  try {
    const tab = await browser.newPage();
    await tab.addScriptTag({ path: join(MERMAID, 'dist/mermaid.tiny.js') });
    for (const { path, diagrams } of pages) {
      for (const { code, line } of diagrams) {
        const error = await tab.evaluate((code) => mermaid.parse(code).then(() => '', String), code);
        if (error) problems.push(`${path}:${line}: the diagram is invalid. ${error}`);
      }
    }
  } finally {
    await browser.close();
  }
  return problems;
}
