import type { Problem } from '../ui/actions';

const NEW_CODE = 'Get a new code on the other screen.';

/** The SDK's advice for these reasons speaks of tickets and companions, which mean nothing to a user. */
const ADVICE: Record<string, string | undefined> = {
  TICKET_NOT_FOUND: 'That code is wrong or no longer valid. Check it, or get a new code on the other screen.',
  TICKET_EXPIRED: `The request has expired. ${NEW_CODE}`,
  TICKET_CANCELLED: `The other device cancelled the request. ${NEW_CODE}`,
  TICKET_DENIED: `The request was denied. ${NEW_CODE}`,
  TICKET_ALREADY_USED: 'That code has already been used. To link another device, get a new code on it.',
  COMPANION_LIMIT_REACHED:
    'You have reached the limit of linked devices. Unlink one that you no longer use, and then get a new code.',
};

/** Rewords the failure of a scan or of a decision. */
export function forOwner(problem: Problem | undefined): Problem | undefined {
  return problem && { ...problem, advice: ADVICE[problem.reason ?? ''] ?? problem.advice };
}
