import { fileURLToPath } from 'node:url';
import { defineConfig } from 'vitest/config';
import { compareWithCommitted } from './build/compare.ts';
import { licenseNotices } from './build/licenses.ts';

const path = (relative: string) => fileURLToPath(new URL(relative, import.meta.url));
const assets = path('../crates/gateway/assets');

const resolve = {
  alias: {
    '@kindred/sdk/element': path('../sdk/src/element/index.ts'),
    '@kindred/sdk/link': path('../sdk/src/link.ts'),
    '@kindred/sdk/react': path('../sdk/src/react.ts'),
    '@kindred/sdk': path('../sdk/src/index.ts'),
  },
};

const testFile = (name: string) => `tests/${name}.test.ts`;

function project(name: string, groupOrder: number, included: string, excluded: string[] = []) {
  const test = {
    name,
    include: [testFile(included)],
    exclude: excluded.map(testFile),
    tags: [{ name: 'slow', description: 'Sits out a long period of the cluster or the SDK' }],
    sequence: { groupOrder },
    // A worker keeps its modules and its browser from one file to the next.
    isolate: false,
    maxConcurrency: 3,
    testTimeout: 180_000,
    hookTimeout: 180_000,
  };
  return { resolve, test };
}

export default defineConfig(({ mode }) => ({
  resolve,
  plugins: [licenseNotices(), mode === 'check' && compareWithCommitted(assets)],
  build: {
    outDir: assets,
    emptyOutDir: true,
    write: mode !== 'check',
    target: 'es2022',
    modulePreload: false,
    cssCodeSplit: false,
    // The gateway embeds exactly these names.
    rolldownOptions: { output: { entryFileNames: 'app.js', assetFileNames: 'app[extname]', codeSplitting: false } },
  },
  test: {
    globalSetup: 'tests/support/setup.ts',
    maxWorkers: 2,
    projects: [
      project('healthy', 0, '*', ['android', 'console', 'incidents', 'outages']),
      project('android', 0, 'android'),
      // The tests share one cluster, so those that change its policy or kill its nodes run alone, and last.
      project('operated', 1, 'incidents'),
      // This file has a cluster of its own, and uses the worker that would be idle.
      project('console', 1, 'console'),
      project('degraded', 2, 'outages'),
    ],
  },
}));
