// Vitest runs the screenshots, so that they can use the cluster and the browser of the tests.

import { defineConfig } from 'vitest/config';
import app from '../vite.config.ts';

export default defineConfig((environment) => ({
  resolve: app(environment).resolve,
  test: { include: ['screenshots/take.ts'], globalSetup: 'tests/support/setup.ts', testTimeout: 180_000 },
}));
