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
      <Replacement request={request} devices={devices} value={replaces} onChange={setReplaces} />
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
  request: ScannedRequest;
  devices: readonly Device[];
  value: string;
  onChange: (session: string) => void;
}

/** Kindred never evicts a device, so the owner names one: at the limit, or if this browser was linked before. */
function Replacement({ request, devices, value, onChange }: ReplacementProps) {
  const isFull = request.companions >= request.companionLimit;
  const companions = isFull ? devices.filter((device) => device.role === 'companion') : (request.lookalikes ?? []);
  if (companions.length === 0) return null;
  return (
    <div class="field">
      <label for="replaces">
        {isFull
          ? `You have reached the limit of linked devices (${request.companionLimit}). Sign this one out:`
          : 'A device with this name is already linked. If it is the same one, replace it:'}
      </label>
      <select id="replaces" value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        <option value="">{isFull ? 'Choose a device…' : 'Keep all devices'}</option>
        {companions.map(({ id, name, lastSeenAt }) => (
          <option key={id} value={id}>
            {displayName(name)}, last used {new Date(lastSeenAt).toLocaleDateString()}
          </option>
        ))}
      </select>
    </div>
  );
}
