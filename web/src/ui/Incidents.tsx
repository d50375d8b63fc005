// What operators say about an incident.

import type { Incident, Kindred, State } from '@kindred/sdk';
import { useEffect, useState } from 'preact/hooks';
import { Icon } from './Icon';
import { Untrusted } from './text';

const POLL_MS = 15_000;

/** A banner for each open incident. While the service does not answer, the last known ones stay. */
export function Incidents({ kindred, state }: { kindred: Kindred; state: State }) {
  const [incidents, setIncidents] = useState<Incident[]>([]);
  // A refusal can announce an incident before the next poll does.
  const announced = (state.busy ?? state.failure)?.incident?.id;
  useEffect(() => {
    const controller = new AbortController();
    const poll = () => {
      if (document.hidden) return;
      kindred.status({ signal: controller.signal }).then(
        (status) => status.condition === 'unreachable' || setIncidents(status.incidents),
        () => {},
      );
    };
    poll();
    const timer = setInterval(poll, POLL_MS * (1 + Math.random() / 2));
    document.addEventListener('visibilitychange', poll, { signal: controller.signal });
    return () => {
      clearInterval(timer);
      controller.abort();
    };
  }, [kindred, announced]);
  return (
    <div role="status" class="stack" aria-label="Incidents">
      {incidents.map((incident) => (
        <IncidentNotice key={incident.id} incident={incident} />
      ))}
    </div>
  );
}

export function IncidentNotice({ incident: { region, message, updates: [latest] = [] } }: { incident: Incident }) {
  return (
    <div class="notice warning">
      <Icon name="alert" />
      <p>
        <strong>Service incident{region && ` in ${region}`}:</strong> <Untrusted>{message}</Untrusted>
        {latest && (
          <>
            <br />
            <strong>Update:</strong> <Untrusted>{latest.message}</Untrusted>
          </>
        )}
      </p>
    </div>
  );
}
