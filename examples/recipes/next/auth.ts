import { authJsHooks } from '@kindred/sdk/server';
import NextAuth from 'next-auth';

export const { handlers, auth } = NextAuth({
  providers: [{ id: 'kindred', name: 'your phone', type: 'oidc' }],
  ...authJsHooks(),
});
