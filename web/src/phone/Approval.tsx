import type { Device, ScannedRequest } from '@kindred/sdk';
import { useState } from 'preact/hooks';
import { prepareTransfer } from '../history/send';
import { Button, ProblemNotice, useAction } from '../ui/actions';
import { Heading } from '../ui/Heading';
import { Emblem } from '../ui/Icon';
import { Countdown, Name, displayName } from '../ui/text';

interface Props {
  request: ScannedRequest;
  devices: readonly Device[];
  /** `outcome` completes a sentence that starts with the device's name. */
  onDone: (outcome?: string) => void;
}

export function Approval({ request, devices, onDone }: Props) {
  const [replaces, setReplaces] = useState('');
  const [choice, setChoice] = useState<'approve' | 'deny'>();
  const action = useAction();
  const decide = (choice: 'approve' | 'deny') =>
    action.run(async () => {
      setChoice(choice);
      if (choice === 'deny') return request.deny().then(() => onDone('was denied.'));
      const envelope = await prepareTransfer(request);
      await request.approve({ envelope, replaces: replaces || undefined });
      onDone(envelope ? 'is linked.' : 'is linked. It gets no history, because it offered no valid encryption key.');
    });

  return (
    <section class="card stack centered">
      <Emblem name="laptop" />
      <Heading>Link this device?</Heading>
      <Requester request={request} />
      {request.number && (
        <>
          <output class="code" aria-label="Number to match">
            {request.number}
          </output>
          <p>Approve only if the other screen shows the same number.</p>
        </>
      )}
      <small>It will be able to read your chats. If someone sent you this code, deny it.</small>
      {request.companions >= request.companionLimit && (
        <Replacement devices={devices} limit={request.companionLimit} value={replaces} onChange={setReplaces} />
      )}
      <ProblemNotice problem={action.problem} />
      <div class="row fill">
        <Button busy={action.busy && choice === 'deny'} onClick={() => decide('deny')}>
          Deny
        </Button>
        <Button kind="primary" busy={action.busy && choice === 'approve'} onClick={() => decide('approve')}>
          Approve
        </Button>
      </div>
      {action.problem && (
        <Button kind="quiet" onClick={() => onDone()}>
          Back to your devices
        </Button>
      )}
    </section>
  );
}

function Requester({ request: { device, location, expiresAt } }: { request: ScannedRequest }) {
  return (
    <dl class="facts">
      <dt>Device</dt>
      <dd>
        <Name>{device.name}</Name>
      </dd>
      <dt>App</dt>
      <dd>
        <Name>{`${device.platform} ${device.appVersion}`.trim() || 'Unknown'}</Name>
      </dd>
      <dt>Location</dt>
      <dd>
        <Name>{location || 'Unknown'}</Name>
      </dd>
      <dt>Expires in</dt>
      <dd>
        <Countdown at={expiresAt} />
      </dd>
    </dl>
  );
}

interface ReplacementProps {
  devices: readonly Device[];
  limit: number;
  value: string;
  onChange: (session: string) => void;
}

/** Kindred never evicts a device to make room, so at the limit the owner must name one. */
function Replacement({ devices, limit, value, onChange }: ReplacementProps) {
  const companions = devices.filter((device) => device.role === 'companion');
  return (
    <div class="field">
      <label for="replaces">You have reached the limit of linked devices ({limit}). Sign this one out:</label>
      <select id="replaces" value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        <option value="">Choose a device…</option>
        {companions.map(({ id, name }) => (
          <option key={id} value={id}>
            {displayName(name)}
          </option>
        ))}
      </select>
    </div>
  );
}
