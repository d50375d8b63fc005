// The web app, which is a companion: it has no login, and the phone links it.

import '@kindred/sdk/element';
import type { Client } from '@kindred/sdk/element';
import { useState } from 'preact/hooks';
import { Home, LogOut } from './Home.js';
import { Card, Form, type Props } from './ui.js';

declare module 'preact' {
  // eslint-disable-next-line @typescript-eslint/no-namespace -- JSX looks for its elements in this namespace.
  namespace JSX {
    interface IntrinsicElements {
      'kindred-link': HTMLAttributes & { client: Client };
    }
  }
}

export function Computer({ kindred, act }: Props) {
  const { session } = kindred.state;
  if (!session) return <Link kindred={kindred} />;
  return (
    <Home key={session.id} kindred={kindred} act={act}>
      <LogOut kindred={kindred} act={act} />
    </Home>
  );
}

function Link({ kindred }: Pick<Props, 'kindred'>) {
  const { pairing } = kindred.state;
  // A pairing goes on after a reload.
  const [device, setDevice] = useState<{ name?: string } | undefined>(pairing && {});
  return (
    <Card title="Link this computer">
      {device ? (
        <kindred-link client={kindred} device-name={device.name}>
          <label slot="below-qr">
            The example’s phone has no camera. Paste this text there.
            {pairing?.qr && <input readOnly value={pairing.qr} onFocus={(event) => event.currentTarget.select()} />}
          </label>
        </kindred-link>
      ) : (
        <Form onSubmit={setDevice}>
          <label>
            Device name <input name="name" defaultValue="My laptop" maxLength={40} required />
          </label>
          <button>Show the QR code</button>
        </Form>
      )}
    </Card>
  );
}
