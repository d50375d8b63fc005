import { defineConfig } from 'vitest/config';

const LAST = 'test/leader-kill.test.ts';
const shared = {
  testTimeout: 120_000,
  hookTimeout: 120_000,
  expect: { poll: { timeout: 60_000 } },
  restoreMocks: true,
};

export default defineConfig({
  test: {
    globalSetup: 'test/support/cluster.ts',
    projects: [
      { test: { ...shared, name: 'healthy', include: ['test/*.test.ts'], exclude: [LAST] } },
      // All tests share one cluster, so the one that kills a node runs after the others.
      { test: { ...shared, name: 'degraded', include: [LAST], sequence: { groupOrder: 1 } } },
    ],
  },
});
