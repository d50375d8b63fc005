import { KindredError, type Incident, type Kindred } from '@kindred/sdk';
import { useState } from 'preact/hooks';
import { Button } from '../ui/actions';
import { Dialog } from '../ui/forms';
import { IncidentNotice } from '../ui/Incidents';

interface Props {
  kindred: Kindred;
  onDone: () => void;
}

export function UnlinkOthers(props: Props) {
  const [isAsking, setAsking] = useState(false);
  return (
    <>
      <Button onClick={() => setAsking(true)}>Sign out all other devices</Button>
      {isAsking && <Confirmation {...props} onClose={() => setAsking(false)} />}
    </>
  );
}

/** Asks once, and during an incident again with the operator's message. */
function Confirmation({ kindred, onDone, onClose }: Props & { onClose: () => void }) {
  const [incident, setIncident] = useState<Incident>();
  const unlink = async () => {
    try {
      await kindred.unlinkOthers({ confirmIncident: incident?.id });
      onDone();
    } catch (error) {
      if (!(error instanceof KindredError && error.reason === 'INCIDENT_FROZEN' && error.incident)) throw error;
      setIncident(error.incident);
    }
  };
  // A new key gives a new dialog, so that the second question is announced and starts with Cancel in focus.
  return incident ? (
    <Dialog
      key={incident.id}
      title="Sign out during an incident?"
      confirm="Sign out anyway"
      onConfirm={unlink}
      onClose={onClose}
    >
      <IncidentNotice incident={incident} />
      <p>
        Signing out will not fix the problem, and you may be unable to link your devices again until it is over. If you
        lost a device, you can unlink just that one.
      </p>
    </Dialog>
  ) : (
    <Dialog key="first" title="Sign out all other devices?" confirm="Sign out" onConfirm={unlink} onClose={onClose}>
      <p>Only this phone stays signed in.</p>
    </Dialog>
  );
}
