import type { Pairing } from '@kindred/sdk';
import { useEffect, useRef, useState } from 'preact/hooks';
import { saveName, savedName } from '../device';
import { QrCode } from '../qr/QrCode';
import { useShareQr } from '../qr/otherTab';
import { Button } from '../ui/actions';
import { ACCOUNT_BYTES_MAX, Dialog, Field, NAME_BYTES_MAX } from '../ui/forms';
import { Heading } from '../ui/Heading';
import { Countdown, Name } from '../ui/text';
import { OpenPhone } from './OpenPhone';
import { Steps } from './Steps';
import type { Link } from './useLink';

/** The first screen: instructions beside a QR code or a code to type. */
export function Offer({ pairing, link }: { pairing: Pairing | undefined; link: Link }) {
  const isTyped = pairing?.method === 'code';
  const [dialog, setDialog] = useState<'name' | 'account'>();
  const close = () => setDialog(undefined);
  return (
    <>
      <Steps current="Scan" />
      <section class="card offer">
        <div class="stack">
          <Heading>Link this browser</Heading>
          <p class="muted">Your other devices stay signed in.</p>
          <ol class="instructions">
            <li>
              <p>Open Kindred on your phone. For this demo, a second window plays the phone.</p>
              <OpenPhone kind="primary" />
            </li>
            <li>{isTyped ? 'Type this code on the phone.' : 'Create an account there, and scan this code.'}</li>
            <li>{isTyped ? 'Check that both screens show the same number, and approve.' : 'Approve the link.'}</li>
          </ol>
          <p class="muted">
            Device name: <Name>{savedName('companion')}</Name>{' '}
            <Button kind="quiet" onClick={() => setDialog('name')}>
              Rename
            </Button>
          </p>
        </div>
        <div class="stack centered">
          {pairing?.qr && <Qr text={pairing.qr} refreshAt={pairing.refreshAt} />}
          {pairing?.code && <TypedCode code={pairing.code} expiresAt={pairing.expiresAt} />}
          {!pairing?.qr && !pairing?.code && (
            <p class="qr placeholder" role="status">
              <span class="spinner" /> Getting a code…
            </p>
          )}
          <Button kind="quiet" onClick={() => (isTyped ? link.start() : setDialog('account'))}>
            {isTyped ? 'Use a QR code instead' : 'Type a code instead'}
          </Button>
        </div>
      </section>
      {dialog === 'name' && <RenameDialog link={link} onClose={close} />}
      {dialog === 'account' && <AccountDialog onStart={link.start} onClose={close} />}
    </>
  );
}

function Qr({ text, refreshAt }: { text: string; refreshAt: number | undefined }) {
  useShareQr(text);
  const input = useRef<HTMLInputElement>(null);
  const [message, setMessage] = useState('');
  useEffect(() => setMessage(''), [text]);
  const copy = () => {
    navigator.clipboard.writeText(text).then(
      () => setMessage('Copied. Paste it on the phone.'),
      () => {
        input.current?.select();
        setMessage('The browser refused to copy. The text is selected: copy it yourself.');
      },
    );
  };
  return (
    <>
      <QrCode text={text} />
      {refreshAt && (
        <p class="muted">
          This code changes in <Countdown at={refreshAt} />
        </p>
      )}
      <div class="copy">
        <input ref={input} type="text" readOnly aria-label="Text of the QR code" value={text} />
        <Button onClick={copy}>Copy</Button>
        <small role="status">{message}</small>
      </div>
    </>
  );
}

function TypedCode({ code, expiresAt }: { code: string; expiresAt: number | undefined }) {
  return (
    <>
      <output class="code" aria-label="Code to type">
        {code}
      </output>
      {expiresAt && (
        <p class="muted">
          Expires in <Countdown at={expiresAt} />
        </p>
      )}
    </>
  );
}

function RenameDialog({ link, onClose }: { link: Link; onClose: () => void }) {
  const [name, setName] = useState(savedName('companion'));
  const rename = () => {
    saveName('companion', name.trim());
    // A ticket's description cannot change.
    return link.restart();
  };
  return (
    <Dialog title="Rename this browser" confirm="Save" kind="primary" onConfirm={rename} onClose={onClose}>
      <Field label="Device name" value={name} onInput={setName} bytesMax={NAME_BYTES_MAX} />
    </Dialog>
  );
}

export function AccountDialog({ onStart, onClose }: { onStart: (account: string) => void; onClose: () => void }) {
  const [account, setAccount] = useState('');
  const start = () => Promise.resolve(onStart(account.trim()));
  return (
    <Dialog title="Link with a typed code" confirm="Get a code" kind="primary" onConfirm={start} onClose={onClose}>
      <Field
        label="Account name"
        hint="Exactly as your phone shows it. The code works only for that account."
        value={account}
        onInput={setAccount}
        bytesMax={ACCOUNT_BYTES_MAX}
      />
    </Dialog>
  );
}
