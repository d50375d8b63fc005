import type { Diagnosis, Kindred, State } from '@kindred/sdk';
import { useCallback, useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { savedName } from '../device';
import { publishOffer } from '../history/receive';
import { runExclusively } from '../tasks';
import { toProblem, type Problem } from '../ui/actions';

/** A shorter interruption, such as a leader change, needs no explanation. */
const STUCK_AFTER_MS = 5_000;
const REDIAGNOSE_MS = 30_000;

export interface Link {
  /** Opens a ticket: for a typed code if an account is given, and otherwise for a QR code. */
  start: (account?: string) => void;
  /** Replaces the current ticket with one of the same kind. */
  restart: () => Promise<void>;
  /** The account of the last ticket, if that was for a typed code. */
  account: string | undefined;
  /** Why the last ticket ended, or could not be opened. */
  problem: Problem | undefined;
  /** Why the pairing in progress is not advancing. */
  stuck: Promise<Diagnosis> | undefined;
}

/** Opens a ticket when the page loads, and publishes the history key for each ticket. */
export function useLink(kindred: Kindred, state: State): Link {
  const [call, setCall] = useState<{ isPending: boolean; error?: Problem }>({ isPending: startsOnLoad(state) });
  const [account, setAccount] = useState<string>();
  const calls = useRef(0);
  const start = useCallback(
    (account?: string) => {
      const number = ++calls.current;
      // A pairing that outlives its call is reported through the state.
      const finish = (error?: Problem) =>
        number === calls.current && setCall({ isPending: false, error: kindred.state.pairing ? undefined : error });
      setCall({ isPending: true });
      setAccount(account);
      kindred.link({ account, device: { name: savedName('companion') } }).then(
        () => finish(),
        (error) => finish(toProblem(error)),
      );
    },
    [kindred],
  );
  const restart = async () => {
    const { pairing } = kindred.state;
    await kindred.cancelLink();
    start(pairing?.account);
  };
  useEffect(() => {
    if (startsOnLoad(kindred.state)) start(kindred.state.pairing?.account);
  }, [kindred, start]);

  const ticket = state.pairing?.ticket;
  useEffect(() => {
    if (!ticket) return;
    // Another tab may have started this pairing, which outdates this tab's last error.
    setCall(({ isPending }) => ({ isPending }));
    return runExclusively('offer', (signal) => publishOffer(kindred, ticket, signal));
  }, [kindred, ticket]);

  // The error of this tab's own call brings its diagnosis with it.
  const failure = state.status === 'unlinked' ? state.failure : undefined;
  const isUndiagnosed = failure?.attempt !== undefined && !call.isPending && !call.error;
  const diagnosis = useMemo(() => (isUndiagnosed ? kindred.diagnose() : undefined), [kindred, isUndiagnosed]);
  // This app cancels a ticket only to open another.
  const problem = [call.error, failure && { ...failure, diagnosis }].find(
    (problem) => problem && problem.reason !== 'TICKET_CANCELLED',
  );
  const stuck = useStuck(kindred, state.status === 'pairing' && state.connection === 'reconnecting');
  return { start, restart, account, problem: state.status === 'unlinked' ? problem : undefined, stuck };
}

function startsOnLoad({ status }: State): boolean {
  return status === 'unlinked' || status === 'pairing';
}

function useStuck(kindred: Kindred, isRetrying: boolean): Promise<Diagnosis> | undefined {
  const [diagnosis, setDiagnosis] = useState<Promise<Diagnosis>>();
  useEffect(() => {
    if (!isRetrying) return;
    const diagnose = () => {
      setDiagnosis(kindred.diagnose());
      timer = setTimeout(diagnose, REDIAGNOSE_MS);
    };
    let timer = setTimeout(diagnose, STUCK_AFTER_MS);
    return () => {
      clearTimeout(timer);
      setDiagnosis(undefined);
    };
  }, [kindred, isRetrying]);
  return diagnosis;
}
