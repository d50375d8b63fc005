export default {
  test: {
    globalSetup: 'test/support/setup.ts',
    maxWorkers: 2,
    isolate: false,
    testTimeout: 300_000,
    hookTimeout: 60_000,
    expect: { poll: { timeout: 120_000, interval: 100 } },
  },
};
