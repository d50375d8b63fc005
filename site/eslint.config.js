import sdk from '../sdk/eslint.config.js';

export default [
  { ignores: ['out'] },
  ...sdk,
  { languageOptions: { parserOptions: { tsconfigRootDir: import.meta.dirname } } },
  // tsc knows the browser's globals.
  { files: ['theme/*.js'], rules: { 'no-undef': 'off' } },
];
