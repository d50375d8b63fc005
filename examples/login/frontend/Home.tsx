// What a device with a session shows. Device names are untrusted, and JSX renders them as text.

import { type Kindred, KindredError } from '@kindred/sdk';
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { Notices } from './Notices.js';
import { Card, Form, type Props } from './ui.js';

/** `first` is the page's own card, and `children` are its buttons. */
export function Home({
  first,
  children,
  ...props
}: Props & { first?: ComponentChildren; children: ComponentChildren }) {
  return (
    <>
      <PendingRecovery {...props} />
      {first}
      <Notices kindred={props.kindred} />
      <Card title="Devices">
        {props.kindred.state.accountName && (
          <p>
            Signed in as <bdi>{props.kindred.state.accountName}</bdi>
          </p>
        )}
        <ul>
          {props.kindred.state.devices.map(({ id, name, role, current }) => (
            <li key={id}>
              <bdi>{name}</bdi> <small>{current ? `${role}, this device` : role}</small>
            </li>
          ))}
        </ul>
        <div class="row">{children}</div>
      </Card>
      <WhoAmI {...props} />
      <Password {...props} />
    </>
  );
}

/** A device that logs out during an outage may be unable to link again. */
export function LogOut({ kindred, act }: Props) {
  const logOut = async () => {
    const warning = await kindred.signOutWarning().catch(() => undefined);
    if (warning && !confirm(`${warning.message} Log out anyway?`)) return;
    await kindred.signOut({ confirmIncident: warning?.status.incidents[0]?.id });
  };
  return <button onClick={() => act(logOut)}>Log out</button>;
}

async function callApi(kindred: Kindred, path: string, body?: object): Promise<object> {
  const post = body && { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) };
  const response = await kindred.fetch(new URL(path, location.href), post); // Adds the token and a DPoP proof.
  const reply = (await response.json()) as { message?: string };
  if (!response.ok) throw new Error(reply.message ?? `The API answered with status ${response.status}.`);
  return reply;
}

async function approve(kindred: Kindred, code: string): Promise<void> {
  try {
    if (await kindred.approveRecovery(code)) return;
  } catch (cause) {
    if (!(cause instanceof KindredError && cause.reason === 'CODE_MISMATCH')) throw cause;
    throw new Error('That is not the code of this request. Check the new phone, or refuse the request.', { cause });
  }
  throw new Error('The request has ended. Log in on the new phone again.');
}

function PendingRecovery({ kindred, act }: Props) {
  const { recovery, session, devices } = kindred.state;
  if (!recovery) return null;
  // A login after a logout is also a recovery, but it needs no wait and replaces no phone.
  if (recovery.readyAt <= Date.now() && !devices.some(({ role }) => role === 'primary')) return null;
  return (
    <Card title="Is this your new phone?">
      <p>
        The device “<bdi>{recovery.device.name}</bdi>” has logged in, and wants to replace your phone.
        {recovery.endCompanions && ' All your other devices would be signed out.'}
      </p>
      {session?.role === 'primary' && (
        <Form onSubmit={({ code = '' }) => act(() => approve(kindred, code))}>
          <label>
            Code on the new phone <input name="code" inputMode="numeric" autocomplete="off" minLength={6} required />
          </label>
          <button>Move to that phone</button>
        </Form>
      )}
      <button class="danger" onClick={() => act(() => kindred.objectToRecovery())}>
        It is not mine
      </button>
    </Card>
  );
}

function WhoAmI({ kindred, act }: Props) {
  const [reply, setReply] = useState<object>();
  return (
    <Card title="API">
      <button onClick={() => act(() => callApi(kindred, '/api/me').then(setReply))}>Ask the API who I am</button>
      <pre aria-live="polite">{reply && JSON.stringify(reply, null, 2)}</pre>
    </Card>
  );
}

function Password({ kindred, act }: Props) {
  return (
    <Card title="Password">
      <Form onSubmit={(fields) => act(() => callApi(kindred, '/api/password', fields))}>
        <label>
          Current password <input name="current" type="password" autocomplete="current-password" required />
        </label>
        <label>
          New password <input name="next" type="password" autocomplete="new-password" minLength={8} required />
        </label>
        <button>Change and sign out browsers</button>
      </Form>
    </Card>
  );
}
