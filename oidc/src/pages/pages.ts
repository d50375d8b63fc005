import type { ErrorOut } from 'oidc-provider';
import { html, Markup, page, sentence } from './html.js';

/** What the login page's script gets. */
export interface LoginSettings {
  uid: string;
  gateway: string;
  device: { name: string; platform: string; appVersion: string };
  isDeviceGrant: boolean;
  lifetimeMs: number;
  remainingMs: number;
  /** For the proof of the approval, which would otherwise be refused once to get it. */
  nonce: string | null;
}

export function loginPage(app: string, settings: LoginSettings): string {
  const warning = html`<p class="warning">
    This logs in the device that showed you the code, not this browser. If someone sent you that code, cancel.
  </p>`;
  const body = html`${settings.isDeviceGrant && warning}
    <div id="login" data-settings="${JSON.stringify(settings)}"></div>
    <noscript><p class="error">This page needs JavaScript to show a code.</p></noscript>
    <p id="problem" class="error" role="alert" hidden></p>
    <button id="retry" class="primary" hidden>Try again</button>
    <form id="cancel" method="post" action="${settings.uid}/cancel">
      <button class="quiet">Cancel the login</button>
    </form>
    <script type="module" src="../assets/login.js"></script>`;
  return page(`Log in to ${app}`, body);
}

export function logoutPage(apps: string[], form: string): string {
  const body = html`<p>
      This browser will be logged out of <b>${new Intl.ListFormat('en').format(apps)}</b>. Your other devices stay
      logged in.
    </p>
    ${new Markup(form)}
    <button class="primary" form="op.logoutForm" name="logout" value="yes">Log out</button>
    <p class="muted">To stay logged in, go back or close this page.</p>`;
  return page('Log out?', body);
}

export function loggedOutPage(): string {
  return page('You are logged out', html`<p>You can close this page.</p>`);
}

export function noLoginPage(): string {
  const body = html`<p>This browser has no login here, so nothing has changed.</p>
    <p class="muted">To log out another browser, remove it from the list of devices on your phone.</p>`;
  return page('There is no login to end', body);
}

export function homePage(): string {
  return page('Log in with your phone', html`<p>To log in, open the app that you want to use.</p>`);
}

export function errorPage({ error, error_description: description }: ErrorOut, kind?: string): string {
  if (kind === 'SessionNotFound') {
    const body = html`<p>
        It has expired or has already finished. Go back to the app, and log in again if it asks you to.
      </p>
      <p class="muted">If this keeps happening, allow cookies for this site.</p>`;
    return page('This login is no longer open', body);
  }
  const cause = error === 'server_error' || !description ? 'the login service has a problem' : description;
  const body = html`<p class="error">${sentence(cause)}</p>
    <p>Go back to the app and try again. If that fails, show this page to the app’s support.</p>
    <p class="muted"><code>${error}</code></p>`;
  return page('The request failed', body);
}
