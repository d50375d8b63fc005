// The API reference. `npm run docs -- --out DIR` writes it, and `npm run check` fails on any of its warnings.
import { readFileSync } from 'node:fs';
import { URL } from 'node:url';
import { OptionDefaults } from 'typedoc';

const { exports } = JSON.parse(readFileSync(new URL('../package.json', import.meta.url), 'utf8'));

/** @type {import('typedoc').TypeDocOptions} */
export default {
  name: 'Kindred TypeScript SDK',
  includeVersion: true,
  entryPoints: Object.values(exports).map((entry) => entry.default.replace(/^\.\/dist(.*)\.js$/, '../src$1.ts')),
  tsconfig: '../examples/tsconfig.json',
  plugin: ['./plugin.js'],
  readme: 'index.md',
  out: 'html',
  disableSources: true,
  excludeExternals: true,
  excludeProtected: true,
  navigation: { includeFolders: false },
  sort: ['kind', 'static-first', 'required-first', 'alphabetical'],
  // Otherwise an example's `@includeCode` would be shown as code.
  jsDocCompatibility: { exampleTag: false },
  blockTags: [...OptionDefaults.blockTags, '@generated'],

  treatWarningsAsErrors: true,
  validation: { notDocumented: true },
  requiredToBeDocumented: [...OptionDefaults.requiredToBeDocumented, 'Module'],
  // TypeDoc does not apply a property's comment to its construct signature.
  intentionallyNotDocumented: ['@kindred/sdk/websocket.WebSocketOptions.WebSocket.__type'],
  // The comments that use these types explain them.
  intentionallyNotExported: ['Details', 'TextKey', 'Tombstone'],
};
