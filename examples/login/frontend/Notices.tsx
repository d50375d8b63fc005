// Receives the account's notices over a WebSocket.

import type { Kindred } from '@kindred/sdk';
import { openWebSocket } from '@kindred/sdk/websocket';
import { useEffect, useState } from 'preact/hooks';
import type { Notice } from '../backend/inbox.js';
import { Card } from './ui.js';

const RECONNECT_MS_MIN = 1_000;
const RECONNECT_MS_MAX = 10_000;
const NEXT_STEPS = 'It may have linked more devices. If in doubt, change your password, which signs out all of them.';
const OUTCOMES = {
  ended: `That device is no longer linked. ${NEXT_STEPS}`,
  suspended: `That device is blocked where possible. Check later that it has left the list. ${NEXT_STEPS}`,
};

export function Notices({ kindred }: { kindred: Kindred }) {
  const [notices, setNotices] = useState<Notice[]>();
  const [attempt, setAttempt] = useState({ delayMs: RECONNECT_MS_MIN });
  const [outcomes, setOutcomes] = useState<Record<string, string>>({});
  // A new companion may not unlink others, so only the phone offers it. Unlinking a device that is gone succeeds.
  const canUnlink = kindred.state.session?.role === 'primary';
  const disown = (session: string) => {
    const setOutcome = (text: string) => setOutcomes((others) => ({ ...others, [session]: text }));
    setOutcome('Unlinking…');
    kindred.unlink(session).then(
      (result) => setOutcome(OUTCOMES[result]),
      (error: Error) => setOutcome(`That device may still be linked. ${error.message}`),
    );
  };

  // This card is shown for as long as the session lives, and the backend closes the socket when the session ends.
  useEffect(() => {
    const startedAt = Date.now();
    const reconnect = () => {
      setNotices(undefined);
      // Only a socket that has lasted resets the backoff. The jitter keeps devices from returning together.
      const delayMs = Date.now() - startedAt > RECONNECT_MS_MAX ? RECONNECT_MS_MIN : attempt.delayMs;
      setTimeout(() => setAttempt({ delayMs: Math.min(2 * delayMs, RECONNECT_MS_MAX) }), delayMs * (1 + Math.random()));
    };
    openWebSocket(kindred, '/notices').then((socket) => {
      socket.onmessage = ({ data }: MessageEvent<string>) => setNotices(JSON.parse(data) as Notice[]);
      socket.onclose = reconnect;
    }, reconnect);
  }, [kindred, attempt]);

  return (
    <Card title="Notices">
      {!notices?.length && <p>{notices ? 'There are no notices.' : 'Connecting…'}</p>}
      <ul aria-live="polite">
        {notices?.map(({ id, text, session, receivedAt }) => (
          <li key={id} class="row">
            <bdi>{text}</bdi> <small>{new Date(receivedAt).toLocaleTimeString()}</small>
            {session && canUnlink && (
              <button class="danger" onClick={() => disown(session)}>
                This wasn't me
              </button>
            )}
            {session && outcomes[session] && <p role="alert">{outcomes[session]}</p>}
          </li>
        ))}
      </ul>
    </Card>
  );
}
