// Your own app needs none of this.
import { join } from 'node:path';

export default {
  // The SDK's dependencies are elsewhere in this repository.
  turbopack: { root: join(import.meta.dirname, '../../..') },
  // `npm run check` checks the types.
  typescript: { ignoreBuildErrors: true },
  // The tests need a quick build.
  experimental: { turbopackMinify: false, turbopackSourceMaps: false, turbopackFileSystemCacheForBuild: false },
};
