import type { Pairing as Progress } from '@kindred/sdk';
import { Button, ProblemNotice, useAction } from '../ui/actions';
import { Diagnosis } from '../ui/Diagnosis';
import { Heading } from '../ui/Heading';
import { Emblem, Icon } from '../ui/Icon';
import { Countdown } from '../ui/text';
import { Ended } from './Ended';
import { Offer } from './Offer';
import { Steps } from './Steps';
import type { Link } from './useLink';

export function Pairing({ pairing, link }: { pairing: Progress | undefined; link: Link }) {
  if (link.problem) return <Ended problem={link.problem} link={link} />;
  return (
    <>
      {link.stuck && (
        <div class="stuck">
          <Diagnosis pending={link.stuck} />
        </div>
      )}
      <Step pairing={pairing} link={link} />
    </>
  );
}

function Step({ pairing, link }: { pairing: Progress | undefined; link: Link }) {
  if (pairing?.step === 'scanned') return <Scanned pairing={pairing} link={link} />;
  if (pairing?.step === 'approved') return <Approved />;
  return <Offer pairing={pairing} link={link} />;
}

function Scanned({ pairing, link }: { pairing: Progress; link: Link }) {
  const action = useAction();
  return (
    <>
      <Steps current="Approve" />
      <section class="card stack centered narrow">
        <Emblem name="phone" />
        <Heading>Approve on your phone</Heading>
        {pairing.number ? (
          <>
            <p>Approve only if your phone shows the same number.</p>
            <output class="code" aria-label="Number to match">
              {pairing.number}
            </output>
          </>
        ) : (
          <p>The code was scanned. Check the details on your phone, then approve.</p>
        )}
        {pairing.contested && (
          <div class="notice danger" role="alert">
            <Icon name="alert" />
            <p>Two accounts scanned this code. Unless your phone is asking you to approve, cancel and start again.</p>
          </div>
        )}
        {pairing.expiresAt && (
          <p class="muted">
            Expires in <Countdown at={pairing.expiresAt} />
          </p>
        )}
        <ProblemNotice problem={action.problem} />
        <Button busy={action.busy} onClick={() => action.run(link.restart)}>
          Cancel
        </Button>
      </section>
    </>
  );
}

function Approved() {
  return (
    <>
      <Steps current="Link" />
      <section class="card stack centered narrow">
        <Emblem name="check" />
        <Heading>Approved</Heading>
        <p>Adding this browser to your account. Your other devices stay signed in.</p>
        <progress aria-label="Linking" />
      </section>
    </>
  );
}
