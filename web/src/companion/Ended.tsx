// The screens for a pairing that ended without a session.

import { useState } from 'preact/hooks';
import { APP_VERSION } from '../device';
import { Button, ProblemNotice, type Problem } from '../ui/actions';
import { Diagnosis } from '../ui/Diagnosis';
import { Heading } from '../ui/Heading';
import { Emblem } from '../ui/Icon';
import { Name } from '../ui/text';
import { AccountDialog } from './Offer';
import type { Link } from './useLink';

const ENDINGS: Record<string, string | undefined> = {
  TICKET_EXPIRED: 'The code has expired',
  TICKET_DENIED: 'Your phone denied the link',
};

interface Props {
  problem: Problem;
  link: Link;
}

export function Ended({ problem, link }: Props) {
  if (problem.reason === 'CLIENT_OUTDATED') return <Outdated problem={problem} />;
  if (problem.metadata?.allowed_methods !== undefined) return <MethodNotAllowed problem={problem} link={link} />;
  return (
    <section class="card stack centered narrow">
      <Emblem name={problem.reason === 'TICKET_EXPIRED' ? 'clock' : 'alert'} />
      <Heading>{ENDINGS[problem.reason ?? ''] ?? 'This browser was not linked'}</Heading>
      <ProblemNotice problem={problem} />
      <div class="row">
        <Button kind="primary" onClick={() => link.start(link.account)}>
          Show a new code
        </Button>
        {link.account && <Button onClick={() => link.start()}>Use a QR code instead</Button>}
      </div>
    </section>
  );
}

function Outdated({ problem: { metadata, diagnosis } }: { problem: Problem }) {
  return (
    <section class="card stack centered narrow">
      <Emblem name="alert" />
      <Heading>Update this app</Heading>
      <p>This version can no longer be linked. Devices that are already linked stay signed in.</p>
      <dl class="facts">
        <dt>This version</dt>
        <dd>{APP_VERSION}</dd>
        <dt>Required</dt>
        <dd>
          <Name>{metadata?.min_app_version ?? 'A newer one'}</Name>
        </dd>
      </dl>
      {diagnosis && <Diagnosis pending={diagnosis} />}
      <Button kind="primary" onClick={() => location.reload()}>
        Reload to get the latest version
      </Button>
    </section>
  );
}

/** The refusal names its cause, so a statistical diagnosis would add nothing. */
function MethodNotAllowed({ problem: { metadata }, link }: Props) {
  const [isAsking, setAsking] = useState(false);
  const allowsQr = /\bqr\b/i.test(metadata?.allowed_methods ?? '');
  return (
    <section class="card stack centered narrow">
      <Emblem name="lock" />
      <Heading>{allowsQr ? 'Typed codes are turned off' : 'QR codes are turned off'}</Heading>
      <p>The service allows linking only {allowsQr ? 'by QR code' : 'by typed code'} at the moment.</p>
      <Button kind="primary" onClick={() => (allowsQr ? link.start() : setAsking(true))}>
        {allowsQr ? 'Use a QR code instead' : 'Type a code instead'}
      </Button>
      {isAsking && <AccountDialog onStart={link.start} onClose={() => setAsking(false)} />}
    </section>
  );
}
