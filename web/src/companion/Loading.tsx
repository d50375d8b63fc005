import type { Stall } from '@kindred/sdk';
import { skipHistory, type Inbox } from '../history/receive';
import { Button, ProblemNotice } from '../ui/actions';
import { Heading } from '../ui/Heading';
import { Emblem, Icon } from '../ui/Icon';
import { sentence } from '../ui/text';
import { OpenPhone } from './OpenPhone';

const STALLS: Record<Stall['owner'], string> = {
  source: 'Waiting for your phone',
  companion: 'Waiting for this browser',
  server: 'Waiting for the server',
};

export function Loading({ session, inbox }: { session: string; inbox: Inbox | undefined }) {
  const { chats = [], expected, stall, error } = inbox ?? {};
  return (
    <section class="card stack centered loading">
      <Emblem name={stall ? 'clock' : 'chat'} />
      <Heading>Loading your chats</Heading>
      {expected ? (
        <progress aria-label="Chats received" max={expected} value={chats.length} />
      ) : (
        <progress aria-label="Chats received" />
      )}
      <p class="muted">{expected ? `${chats.length} of ${expected} chats` : 'Your phone is preparing them.'}</p>
      <div role="status" class="wide">
        {stall && (
          <div class="notice warning">
            <Icon name="clock" />
            <p>
              <strong>{STALLS[stall.owner]}.</strong> {sentence(stall.advice)}
            </p>
          </div>
        )}
      </div>
      <ProblemNotice problem={error && !stall ? { advice: error } : undefined} />
      <div class="row">
        {stall?.owner === 'source' && <OpenPhone />}
        <Button onClick={() => void skipHistory(session)}>Skip history</Button>
      </div>
      <small>This browser is already linked, and stays linked if you skip.</small>
    </section>
  );
}
