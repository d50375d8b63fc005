// In the guides, each block that follows a link to a recipe's file must equal that file. `vitest -u` rewrites them.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { RECIPES } from './support/processes';

const SNIPPET = /(\]\(\.\.\/\.\.\/examples\/recipes\/(\S+)\):\n\n```\w+\n).*?```/gs;
/** In a file with this line, what precedes it is the app without Kindred. */
const MARKER = '# Log in with your phone\n';
const snippet = (file: string) => readFileSync(join(RECIPES, file), 'utf8').split(MARKER).at(-1)!;

test.each(['recipes.md', 'oidc-clients.md'])('%s shows the tested code', async (name) => {
  const path = join(RECIPES, '../../docs/how-to', name);
  const page = readFileSync(path, 'utf8');
  expect(page.match(SNIPPET)).toHaveLength(page.match(/```(ts|python|toml)/g)!.length);
  await expect(page.replace(SNIPPET, (_, start, file) => start + snippet(file) + '```')).toMatchFileSnapshot(path);
});

test.each([
  { files: ['oauth2-proxy/oauth2-proxy.toml'] },
  { files: ['next/auth.ts', 'next/app/api/auth/[...nextauth]/route.ts'] },
  { files: ['django/settings.py', 'django/urls.py'] },
])('$files have under 15 lines', ({ files }) => {
  expect(files.map(snippet).join('').match(/.+/g)!.length).toBeLessThan(15);
});
