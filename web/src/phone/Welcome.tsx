import type { Incident, Kindred, Recovery } from '@kindred/sdk';
import { useState } from 'preact/hooks';
import { saveName, savedName, type PageProps } from '../device';
import { Button, ProblemNotice, useAction } from '../ui/actions';
import { ACCOUNT_BYTES_MAX, Field, Form, NAME_BYTES_MAX } from '../ui/forms';
import { Heading } from '../ui/Heading';
import { Emblem, Icon } from '../ui/Icon';
import { IncidentNotice } from '../ui/Incidents';
import { Countdown } from '../ui/text';

const suggestAccount = () => `demo-${1000 + Math.floor(Math.random() * 9000)}`;

/** A phone without a session: it creates an account, or recovers one whose phone was lost. */
export function Welcome({ kindred, state }: PageProps) {
  const [isRecovery, setRecovery] = useState(false);
  const [account, setAccount] = useState(suggestAccount);
  const [name, setName] = useState(savedName('phone'));
  const [endCompanions, setEndCompanions] = useState(false);
  const action = useAction();
  const submit = async () => {
    const options = { account: account.trim(), device: { name: name.trim() } };
    saveName('phone', options.device.name);
    await (isRecovery ? kindred.recover({ ...options, endCompanions }) : kindred.register(options));
  };
  const toggle = () => {
    setAccount(isRecovery ? suggestAccount() : '');
    setRecovery(!isRecovery);
  };

  const frozenBy = state.failure?.reason === 'INCIDENT_FROZEN' ? state.failure.incident : undefined;
  if (state.status === 'recovering' && frozenBy) return <Frozen kindred={kindred} incident={frozenBy} />;
  if (state.status === 'recovering' && state.recovery) return <Waiting kindred={kindred} recovery={state.recovery} />;
  return (
    <section class="card">
      <Form onSubmit={() => action.run(submit)}>
        <Emblem name="phone" />
        <Heading>{isRecovery ? 'Recover an account' : 'Set up this phone'}</Heading>
        <p class="muted">
          {isRecovery
            ? 'This phone replaces the lost one after a waiting period, during which your other devices can object.'
            : 'This page plays your phone. It owns the account and approves other devices.'}
        </p>
        <Field label="Account name" value={account} onInput={setAccount} bytesMax={ACCOUNT_BYTES_MAX} />
        <Field label="Phone name" value={name} onInput={setName} bytesMax={NAME_BYTES_MAX} />
        {isRecovery && (
          <label class="check">
            <input type="checkbox" checked={endCompanions} onChange={() => setEndCompanions(!endCompanions)} />
            Also sign out all linked devices
          </label>
        )}
        <ProblemNotice problem={action.busy ? undefined : (action.problem ?? state.failure)} />
        <Button kind="primary" busy={action.busy}>
          {isRecovery ? 'Start recovery' : 'Create account'}
        </Button>
        <div class="notice">
          <Icon name="alert" />
          <p>
            Registration is open in <code>kindred dev</code>: anyone can {isRecovery ? 'recover any' : 'take a free'}{' '}
            account name. In production, your identity provider decides who owns an account.
          </p>
        </div>
        <Button kind="quiet" onClick={toggle}>
          {isRecovery ? 'Create an account instead' : 'Lost your phone? Recover an account'}
        </Button>
      </Form>
    </section>
  );
}

/** The recovery could complete, but an incident is open. It completes by itself once that is closed. */
function Frozen({ kindred, incident }: { kindred: Kindred; incident: Incident }) {
  const action = useAction();
  return (
    <section class="card stack centered">
      <Emblem name="alert" />
      <Heading>Replace your phone during an incident?</Heading>
      <IncidentNotice incident={incident} />
      <p>
        This signs out your old phone. If it only seems broken because of the incident, stop here. If you do nothing,
        this phone takes over when the incident ends.
      </p>
      <ProblemNotice problem={action.problem} />
      <div class="row fill">
        <Button onClick={() => action.run(() => kindred.abandonRecovery())}>Stop waiting</Button>
        <Button kind="danger" busy={action.busy} onClick={() => action.run(() => kindred.confirmRecovery(incident.id))}>
          Replace it now
        </Button>
      </div>
    </section>
  );
}

function Waiting({ kindred, recovery }: { kindred: Kindred; recovery: Recovery }) {
  const action = useAction();
  return (
    <section class="card stack centered">
      <Emblem name="clock" />
      <Heading>Recovery has started</Heading>
      <p>Your other devices have been notified. Unless one of them objects, this phone takes over in</p>
      <p class="code">
        <Countdown at={recovery.readyAt} />
      </p>
      <small>You can close this page and come back.</small>
      <ProblemNotice problem={action.problem} />
      <Button busy={action.busy} onClick={() => action.run(() => kindred.abandonRecovery())}>
        Stop waiting
      </Button>
    </section>
  );
}
