// What only the stored data of earlier releases needs.

/** Release 0.4.0 stored no `linkedAt`, and for a login that no page had claimed, no `createdAt` either. */
export function estimateLinkedAt({ createdAt }: { createdAt?: number }): number {
  return createdAt ?? 0;
}
