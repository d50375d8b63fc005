/** A mistake in the arguments or the configuration. The command exits with 2. */
export class UsageError extends Error {}

/** Includes the causes, because `fetch` and oidc-provider keep the useful part there. */
export function messageOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const own = 'error_description' in error ? String(error.error_description) : error.message;
  const cause: unknown = error instanceof AggregateError ? error.errors[0] : error.cause;
  return [own, cause instanceof Error && messageOf(cause)].filter(Boolean).join(': ');
}
