import { createKindredServer, type FetchHandler, type KindredServer } from '@kindred/sdk/server';

// One for the process, also across hot reloads. It is created at the first request, so a build needs no key.
const shared = globalThis as { kindred?: KindredServer };
export const kindred = () => (shared.kindred ??= createKindredServer({ publicUrl: process.env.APP_URL }));

export function guarded<Context>(handler: FetchHandler<[Context]>) {
  return (request: Request, context: Context) => kindred().fetch(handler)(request, context);
}
