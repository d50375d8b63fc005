// `/phone` plays the phone app, and `/` is the web app. Each has its own storage, so one browser can be both.

import { indexedDbStorage, Kindred, KindredError, type State } from '@kindred/sdk';
import { render } from 'preact';
import { Computer } from './Computer.js';
import type { Config } from './config.js';
import { finishLogin } from './login.js';
import { Phone } from './Phone.js';

/** The SDK's advice is for developers. These are for users. */
const OUTCOMES: Record<string, string> = {
  RECOVERY_OBJECTED: 'One of your devices refused this phone. Log in again, and enter the code on the old phone.',
  RECOVERY_ENDED: 'The request to replace your phone has ended. Log in to make a new one.',
};

const isPhone = location.pathname === '/phone';
const title = isPhone ? 'Phone' : 'Computer';
const config = (await (await fetch('/config.json')).json()) as Config;
const kindred = await Kindred.open({ url: config.gateway, storage: indexedDbStorage(title), device: { name: title } });
let problem = '';
let isLoggingIn = isPhone;

/** A recovery goes on after a reload, so its outcome is shown from the state and not from its call. */
function outcome({ status, failure }: State): string {
  return isPhone && status === 'unlinked' && failure && !isLoggingIn
    ? (OUTCOMES[failure.reason] ?? failure.advice)
    : '';
}

/** Runs a user's action, and shows why it failed. */
function act(action: () => Promise<unknown>): void {
  show('');
  action().catch((error: Error) => {
    if (error instanceof KindredError && error.reason in OUTCOMES) return;
    show(error.message);
    scrollTo(0, 0);
  });
}

function show(message = problem): void {
  problem = message;
  const { signedOut, connection, pairing } = kindred.state;
  const farewell =
    signedOut?.appReason === 'password_changed'
      ? 'You were signed out because the password changed.'
      : signedOut?.message;
  render(
    <main>
      <header>
        <h1>{title}</h1>
        <a href={isPhone ? '/' : '/phone'} target="_blank">
          Open the {isPhone ? 'computer' : 'phone'}
        </a>
      </header>
      <p role="alert">{problem || outcome(kindred.state)}</p>
      <p role="status">{connection === 'reconnecting' && !pairing ? 'Reconnecting…' : farewell}</p>
      {isPhone ? (
        <Phone kindred={kindred} act={act} config={config} isLoggingIn={isLoggingIn} />
      ) : (
        <Computer kindred={kindred} act={act} />
      )}
    </main>,
    document.body,
  );
}

document.title = `${title} · Kindred example`;
kindred.on('change', () => show());
kindred.on('signed-out', () => show(''));
act(async () => {
  try {
    const login = isPhone && (await finishLogin(config));
    // Registers a new account, or makes this phone the primary of an existing one.
    if (login) await kindred.signIn({ account: login.sub, ownerToken: login.idToken });
  } finally {
    isLoggingIn = false;
    show();
  }
});
