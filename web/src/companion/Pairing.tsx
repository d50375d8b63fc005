// <kindred-link> does the linking. This page adds what is special to the demo.

import '@kindred/sdk/element';
import { useEffect, useState } from 'preact/hooks';
import { saveName, savedName, type PageProps } from '../device';
import { publishOffer } from '../history/receive';
import { runExclusively } from '../tasks';
import { Button } from '../ui/actions';
import { Dialog, Field, NAME_BYTES_MAX } from '../ui/forms';
import { Heading } from '../ui/Heading';
import { Name } from '../ui/text';
import { LoginDialog } from './LoginDialog';
import { OpenPhone } from './OpenPhone';
import { QrText } from './QrText';
import { Steps } from './Steps';

const STEPS = { opening: 'Scan', offered: 'Scan', scanned: 'Approve', approved: 'Link' } as const;
/** The instructions beside the element say this already. */
const TEXTS = { qrText: '' };

export function Pairing({ kindred, state: { pairing, failure } }: PageProps) {
  const [name, setName] = useState(savedName('companion'));
  const [isRenaming, setRenaming] = useState(false);
  const [isLoggingIn, setLoggingIn] = useState(false);
  const { ticket, qr, method, step = 'opening' } = pairing ?? {};
  const needsInstructions = pairing ? STEPS[step] === 'Scan' : !failure;
  useEffect(() => {
    if (ticket) return runExclusively(`offer/${ticket}`, (signal) => publishOffer(kindred, ticket, signal));
  }, [kindred, ticket]);

  return (
    <>
      <Steps current={STEPS[step]} />
      <section class="card offer">
        <div class="stack">
          <Heading>Link this browser</Heading>
          <p class="muted">Your other devices stay signed in.</p>
          <ol class={needsInstructions ? 'instructions' : 'instructions done'}>
            <li>
              <p>Open Kindred on your phone. For this demo, a second window plays the phone.</p>
              <OpenPhone kind="primary" />
            </li>
            <li>{method === 'code' ? 'Enter the code there.' : 'Create an account there, and scan the code.'}</li>
            <li>Approve the link.</li>
          </ol>
          <p class="muted">
            Device name: <Name>{name}</Name>{' '}
            <Button kind="quiet" onClick={() => setRenaming(true)}>
              Rename
            </Button>
          </p>
          <p class="muted">
            No phone at hand?{' '}
            <Button kind="quiet" onClick={() => setLoggingIn(true)}>
              Log in instead
            </Button>
          </p>
        </div>
        {/* A login cancels the pairing. If it fails, a new element starts the next. */}
        {!isLoggingIn && (
          <kindred-link client={kindred} texts={TEXTS} device-name={name}>
            {qr && <QrText text={qr} />}
          </kindred-link>
        )}
      </section>
      {isLoggingIn && <LoginDialog kindred={kindred} onClose={() => setLoggingIn(false)} />}
      {isRenaming && <RenameDialog onRename={setName} onClose={() => setRenaming(false)} />}
    </>
  );
}

function RenameDialog({ onRename, onClose }: { onRename: (name: string) => void; onClose: () => void }) {
  const [name, setName] = useState(savedName('companion'));
  const rename = () => {
    saveName('companion', name.trim());
    return Promise.resolve(onRename(name.trim()));
  };
  return (
    <Dialog title="Rename this browser" confirm="Save" kind="primary" onConfirm={rename} onClose={onClose}>
      <Field label="Device name" value={name} onInput={setName} bytesMax={NAME_BYTES_MAX} />
    </Dialog>
  );
}
