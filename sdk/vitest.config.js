import { fileURLToPath, URL } from 'node:url';
import { defineConfig } from 'vitest/config';

const LAST = 'test/leader-kill.test.ts';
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
    projects: [
      { test: { ...shared, name: 'healthy', include: ['test/{,platforms/}*.test.ts'], exclude: [OPERATED, LAST] } },
      // All tests share one cluster, so those that change its policy, open incidents or kill a node run last.
      { test: { ...shared, name: 'operated', include: [OPERATED], sequence: { groupOrder: 1 } } },
      { test: { ...shared, name: 'degraded', include: [LAST], sequence: { groupOrder: 2 } } },
    ],
  },
});
