import { createRequire } from 'node:module';

const js = createRequire(new URL('../../../sdk/', import.meta.url))('@eslint/js');
const names = ['console', 'process', 'URL', 'URLSearchParams', 'window'];

export default [
  js.configs.recommended,
  { languageOptions: { globals: Object.fromEntries(names.map((name) => [name, 'readonly'])) } },
];
