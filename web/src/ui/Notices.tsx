import type { Busy } from '@kindred/sdk';
import type { PageProps, Role } from '../device';
import { CancellationNotice } from './Cancellation';
import { Icon } from './Icon';
import { Incidents } from './Incidents';
import { NewDevices } from './NewDevices';
import { RecoveryNotice } from './Recovery';
import { Countdown, sentence } from './text';

/** By the scope of the refusal. */
const BUSY: Record<string, string | undefined> = {
  address: 'Too many requests come from your network.',
  account: 'This account has made too many attempts.',
  device: 'This device has made too many attempts.',
};

/** What the user must know whichever screen is showing. */
export function Notices({ role, kindred, state }: PageProps & { role: Role }) {
  const isLinked = state.status === 'linked';
  // During a pairing, <kindred-link> reports these itself.
  // A lock has its own notice.
  const showsConnection = state.status !== 'pairing' && state.failure?.reason !== 'ACCOUNT_LOCKED';
  // It also shows incidents, for as long as it is on the page.
  const showsIncidents = role === 'phone' || isLinked || state.status === 'signed-out';
  return (
    <div class="notices">
      {showsIncidents && <Incidents kindred={kindred} state={state} />}
      <div role="status" class="stack">
        <CancellationNotice kindred={kindred} state={state} />
        {showsConnection && state.busy && <BusyNotice busy={state.busy} isLinked={isLinked} />}
        {showsConnection && state.connection === 'reconnecting' && !state.busy && (
          <div class="notice warning">
            <span class="spinner" />
            <p>
              <strong>Reconnecting…</strong>{' '}
              {isLinked ? 'You are still signed in. There is no need to link again.' : 'There is no need to reload.'}{' '}
              {state.failure && sentence(state.failure.advice)}
            </p>
          </div>
        )}
        {isLinked && state.locked && (
          <div class="notice warning">
            <Icon name="lock" />
            <p>An operator has locked this account. Your devices stay signed in, and work again after an unlock.</p>
          </div>
        )}
      </div>
      {isLinked && state.recovery && <RecoveryNotice kindred={kindred} state={state} recovery={state.recovery} />}
      {/* The phone's own page has them, so that they do not crowd an approval. */}
      {state.session?.role === 'companion' && <NewDevices kindred={kindred} state={state} />}
    </div>
  );
}

function BusyNotice({ busy, isLinked }: { busy: Busy; isLinked: boolean }) {
  return (
    <div class="notice warning">
      <span class="spinner" />
      <p>
        <strong>{BUSY[busy.scope ?? ''] ?? 'Kindred is busy.'}</strong> Trying again in <Countdown at={busy.retryAt} />.{' '}
        {isLinked ? 'You are still signed in.' : 'There is no need to reload.'}
      </p>
    </div>
  );
}
