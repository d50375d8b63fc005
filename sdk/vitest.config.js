import { fileURLToPath, URL } from 'node:url';
import { defineConfig } from 'vitest/config';

/** These need modules of their own, because they call `vi.mock` or install React Native's substitutes. */
const ISOLATED = 'test/{calls,compatibility,network,platforms/signer,restarts}.test.ts';
const SLOW = 'test/slow/*.test.ts';
const OPERATED = 'test/operator.test.ts';
const source = (name) => fileURLToPath(new URL(`src/${name}.ts`, import.meta.url));
const shared = {
  alias: [
    { find: /^@kindred\/sdk\/(native|server)$/, replacement: source('$1/index') },
    { find: /^@kindred\/sdk\/(\w+)$/, replacement: source('$1') },
    { find: '@kindred/sdk', replacement: source('index') },
  ],
  testTimeout: 120_000,
  hookTimeout: 120_000,
  expect: { poll: { timeout: 60_000 } },
  restoreMocks: true,
};

export default defineConfig({
  test: {
    globalSetup: 'test/support/cluster.ts',
    // The tests mostly wait, so several workers help even on two cores.
    maxWorkers: 3,
    // With a lower minimum, Vitest 3 stops an idle worker twice and fails the run.
    minWorkers: 3,
    poolOptions: {
      forks: {
        // A worker loads the SDK once for all its files.
        isolate: false,
        // Node 20 has its own WebSocket only with this flag.
        execArgv: ['--experimental-websocket'],
      },
    },
    projects: [
      {
        test: {
          ...shared,
          name: 'healthy',
          include: ['test/**/*.test.ts'],
          exclude: [ISOLATED, OPERATED, SLOW],
          setupFiles: 'test/support/shared-modules.ts',
        },
      },
      { test: { ...shared, name: 'isolated', include: [ISOLATED], pool: 'threads' } },
      // The tests share one cluster, so those that change its policy or open incidents run last.
      { test: { ...shared, name: 'operated', include: [OPERATED], sequence: { groupOrder: 1 } } },
      { test: { ...shared, name: 'slow', include: [SLOW], sequence: { groupOrder: 2 } } },
    ],
  },
});
