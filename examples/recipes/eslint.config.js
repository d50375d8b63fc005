import js from '@eslint/js';
import ts from 'typescript-eslint';

export default ts.config(
  { ignores: ['next/.next', 'next/next-env.d.ts'] },
  js.configs.recommended,
  ts.configs.recommended,
);
