import type { Kindred, State } from '@kindred/sdk';
import { useCallback, useEffect, useState } from 'preact/hooks';
import { savedName } from '../device';
import { publishOffer } from '../history/receive';
import { runExclusively } from '../tasks';
import { toProblem, type Problem } from '../ui/actions';

export interface Link {
  /** Opens a ticket: for a typed code if an account is given, and otherwise for a QR code. */
  start: (account?: string) => void;
  /** Replaces the current ticket with one of the same kind. */
  restart: () => Promise<void>;
  /** The account of the last ticket, if that was for a typed code. */
  account: string | undefined;
  /** Why the last ticket ended, or could not be opened. */
  problem: Problem | undefined;
}

/** Opens a ticket when the page loads, and publishes the history key for each ticket. */
export function useLink(kindred: Kindred, state: State): Link {
  const [error, setError] = useState<Problem>();
  const [account, setAccount] = useState<string>();
  const start = useCallback(
    (account?: string) => {
      setError(undefined);
      setAccount(account);
      kindred.link({ account, device: { name: savedName('companion') } }).catch((error) => setError(toProblem(error)));
    },
    [kindred],
  );
  const restart = async () => {
    const { pairing } = kindred.state;
    await kindred.cancelLink();
    start(pairing?.account);
  };
  useEffect(() => {
    const { status, pairing } = kindred.state;
    if (status === 'unlinked' || status === 'pairing') start(pairing?.account);
  }, [kindred, start]);

  const ticket = state.pairing?.ticket;
  useEffect(() => {
    if (ticket) return runExclusively('offer', (signal) => publishOffer(kindred, ticket, signal));
  }, [kindred, ticket]);

  // This app cancels a ticket only to open another.
  const problem = [state.failure, error].find((problem) => problem && problem.reason !== 'TICKET_CANCELLED');
  return { start, restart, account, problem: state.status === 'unlinked' ? problem : undefined };
}
