// The phone app, which is the account's primary: it logs in at the identity provider, and links other devices.

import type { ScannedRequest } from '@kindred/sdk';
import { useState } from 'preact/hooks';
import type { Config } from './config.js';
import { Home, LogOut } from './Home.js';
import { startLogin } from './login.js';
import { Card, Form, type Props } from './ui.js';

export function Phone({ kindred, act, config, isLoggingIn }: Props & { config: Config; isLoggingIn: boolean }) {
  const { session, status, recovery } = kindred.state;
  if (status === 'recovering') {
    return (
      <Card title="Replace your old phone">
        {recovery && (
          <>
            <p>Enter this code on the old phone, or wait until {new Date(recovery.readyAt).toLocaleString()}.</p>
            <p class="code">{recovery.checkCode}</p>
          </>
        )}
        <button onClick={() => act(() => kindred.abandonRecovery())}>Cancel</button>
      </Card>
    );
  }
  if (!session && isLoggingIn) return <p>Logging in…</p>;
  if (!session) {
    return (
      <Card title="Welcome">
        <p>Log in with your usual account. This phone can then link your other devices.</p>
        <Form onSubmit={() => act(() => startLogin(config))}>
          <button>Log in</button>
        </Form>
      </Card>
    );
  }
  const deleteAccount = () =>
    confirm('Delete the account and sign out all devices?') && act(() => kindred.deleteAccount());
  return (
    <Home key={session.id} kindred={kindred} act={act} first={<LinkDevice kindred={kindred} act={act} />}>
      <LogOut kindred={kindred} act={act} />
      <button onClick={() => act(() => kindred.reset().then(() => location.reload()))}>Simulate a reinstall</button>
      <button class="danger" onClick={deleteAccount}>
        Delete the account
      </button>
    </Home>
  );
}

/** Without control characters, text that the requester chose cannot reorder the sentence around it. */
const inert = (text: string) => <bdi>{text.replace(/[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}]/gu, '\uFFFD')}</bdi>;

/** A mismatch is a reason to warn. A match proves nothing, so the general warning always shows. */
function Request({ request: { device, number, context, duringIncident } }: { request: ScannedRequest }) {
  const { origin, place, approverPlace, sameNetwork } = context ?? {};
  // Mobile data often puts a phone in another city, so only the countries are compared.
  const [there, here] = [place, approverPlace].map((words) => words?.split(', ').at(-1));
  const mismatches = [
    context && origin !== location.origin && 'The request does not come from this app’s website.',
    there && here && there !== here && 'The device seems to be far from this phone.',
  ].filter(Boolean);
  return (
    <>
      {mismatches.length > 0 && (
        <p class="danger" role="alert">
          <strong>This may be someone else’s device. {mismatches.join(' ')}</strong>
        </p>
      )}
      {duringIncident && (
        <p class="danger" role="alert">
          <strong>The service has an incident, so beware of fake codes.</strong> Scammers offer codes that “restore” an
          account. Approve only a device that is in front of you.
        </p>
      )}
      <p>
        Link {inert(device.name)} from {inert(place ?? 'an unknown place')}?{number && ` It must show ${number}.`}
      </p>
      <p>Website: {inert(origin ?? 'unknown')}</p>
      {sameNetwork === true && <p>It is on this phone’s network.</p>}
      {sameNetwork === false && <p class="danger">It is on another network. That is normal if you use mobile data.</p>}
      <p>
        <strong>If someone sent you this code or asked you to scan it, deny it.</strong>
      </p>
    </>
  );
}

function LinkDevice({ kindred, act }: Props) {
  const [request, setRequest] = useState<ScannedRequest>();
  const decide = (decision: () => Promise<unknown>) => act(() => decision().finally(() => setRequest(undefined)));
  return (
    <Card title="Link a device">
      {request ? (
        <>
          <Request request={request} />
          <div class="row">
            <Form onSubmit={() => decide(() => request.deny())}>
              <button>Deny</button>
            </Form>
            <button onClick={() => decide(() => request.approve())}>Approve</button>
          </div>
        </>
      ) : (
        <Form onSubmit={({ text = '' }) => act(() => kindred.scan(text).then(setRequest))}>
          <label>
            Text of the QR code <input name="text" autocomplete="off" required />
          </label>
          <button>Scan</button>
        </Form>
      )}
    </Card>
  );
}
