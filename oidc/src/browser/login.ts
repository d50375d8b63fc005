// The login page's script. Its device key serves one login, and is erased when the provider has taken the session over.
import { Kindred, type KindredStorage } from '@kindred/sdk';
import { browserName } from '@kindred/sdk/element';
import { sentence } from '../pages/html.js';
import type { LoginSettings } from '../pages/pages.js';

const FINISH_ATTEMPTS = 4;
const FINISH_TIMEOUT_MS = 20_000;
const RETRY_MS = 1_000;
const CLEANUP = { timeoutMs: 2_000 };
const EXPIRED = 'this login has expired. Go back to the app, and log in again';

const container = document.querySelector<HTMLElement>('#login')!;
const problem = document.querySelector<HTMLElement>('#problem')!;
const retry = document.querySelector<HTMLElement>('#retry')!;
const cancel = document.querySelector<HTMLFormElement>('#cancel')!;
const settings = JSON.parse(container.dataset.settings!) as LoginSettings;

/** Survives a reload, as when a phone discards the tab while its owner is in the app. */
const storage: KindredStorage = {
  name: `kindred-oidc:${settings.uid}`,
  jsonOnly: true,
  get: (key) => Promise.resolve(JSON.parse(sessionStorage.getItem(`${storage.name}:${key}`) ?? 'null') ?? undefined),
  set: (key, value) => Promise.resolve(sessionStorage.setItem(`${storage.name}:${key}`, JSON.stringify(value ?? null))),
};

function showProblem(text: string, canRetry: boolean): void {
  container.remove();
  problem.textContent = sentence(text);
  problem.hidden = false;
  retry.hidden = !canRetry;
  cancel.hidden = text === EXPIRED;
}

async function forget(kindred: Kindred): Promise<void> {
  await kindred.close();
  for (const key of ['device', 'token']) sessionStorage.removeItem(`${storage.name}:${key}`);
}

/** Frees the companion slot at once. If that fails, the provider does it after the login's timeout. */
async function abandon(kindred: Kindred): Promise<void> {
  container.remove();
  await kindred.cancelLink(CLEANUP).catch(() => {});
  if (kindred.state.session) await kindred.signOut(CLEANUP).catch(() => {});
  await forget(kindred);
}

interface Reply {
  location?: string;
  error?: string;
  error_description?: string;
}

async function finish(kindred: Kindred): Promise<void> {
  const url = new URL(`${settings.uid}/finish`, location.href).href;
  await kindred.authorize('POST', url, { nonce: settings.nonce, timeoutMs: RETRY_MS }).catch(() => {});
  for (let attempt = 1; ; attempt++) {
    const reply = await kindred
      .fetch(url, { method: 'POST', signal: AbortSignal.timeout(FINISH_TIMEOUT_MS) })
      .then((response) => response.json() as Promise<Reply>)
      .catch((): Reply => ({}));
    if (reply.location) {
      await forget(kindred);
      return location.replace(reply.location);
    }
    const cause = reply.error_description ?? 'the login service cannot check the approval right now';
    if (reply.error === 'access_denied' || reply.error === 'invalid_request') {
      showProblem(reply.error === 'access_denied' ? cause : EXPIRED, false);
      return abandon(kindred);
    }
    if (attempt === FINISH_ATTEMPTS) return showProblem(cause, true);
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/** A phone cannot scan its own screen. With the gateway's --link-url, the QR code is a link that opens the app. */
function samePhoneHint(kindred: Kindred): HTMLElement {
  const hint = Object.assign(document.createElement('p'), { slot: 'below-qr', className: 'same-phone' });
  const link = Object.assign(document.createElement('a'), { textContent: 'Open it', target: '_blank' });
  kindred.on('change', ({ pairing }) => {
    const isLink = pairing?.qr?.startsWith('https://');
    if (isLink) link.href = pairing!.qr!;
    hint.replaceChildren('Is the app on this phone? ', isLink ? link : '');
  });
  return hint;
}

async function start(): Promise<void> {
  const { gateway: url, device, isDeviceGrant } = settings;
  const name = isDeviceGrant ? device.name : device.name + browserName();
  const kindred = await Kindred.open({ url, storage, device: { ...device, name } });

  const element = document.createElement('kindred-link');
  element.client = kindred;
  element.setAttribute('lifetime-ms', String(settings.lifetimeMs));
  element.texts = {
    approvedText: 'Logging in…',
    linkedTitle: 'Logging in…',
    failedTitle: 'The login failed',
    cancel: 'Start again',
    contested: 'Two accounts scanned this code. Unless your phone is asking you to approve, start again.',
  };
  element.append(samePhoneHint(kindred));
  container.append(element);

  const expire = () => {
    showProblem(EXPIRED, false);
    void abandon(kindred);
  };
  const expiry = setTimeout(expire, settings.remainingMs);
  element.addEventListener('kindred-linked', () => {
    clearTimeout(expiry);
    cancel.hidden = true;
    void finish(kindred);
  });
  cancel.addEventListener('submit', (event) => {
    event.preventDefault();
    void abandon(kindred).finally(() => cancel.submit());
  });
}

retry.addEventListener('click', () => location.reload());
// The back button may restore a page whose client is closed.
addEventListener('pageshow', ({ persisted }) => persisted && location.reload());
start().catch((error: Error) => showProblem(error.message, true));
