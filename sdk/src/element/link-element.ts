import { abortable, Scope, sleep } from '../concurrency/abort.js';
import { invalid } from '../errors.js';
import { LinkClient } from '../link.js';
import { tabStorage } from '../storage/tab.js';
import type { KindredOptions, Session } from '../types.js';
import { KindredElement } from './base.js';
import type { Child } from './dom.js';
import { type Client, Flow, type Settings } from './flow.js';
import { linkView } from './screens.js';
import type { Translator } from './texts.js';

/** How long an element without `url` waits for the page to set `client`. */
const CLIENT_WAIT_MS = 5_000;
/** How long a linked browser waits for the code of the full client. */
const IMPORT_WAIT_MS = 5_000;
const SHARED_LIFETIME_MS = 3_600_000;

/**
 * `<kindred-link>` links this browser to an account.
 *
 * Attributes:
 * - `url`: the gateway. The element opens and closes its own client, unless the property `client` is set.
 * - `account`: restricts a typed code to this account.
 * - `method`: `qr`, the default, or `code` to start with a typed code.
 * - `device-name`, `app-version`: shown to the owner. A change replaces the ticket.
 * - `shared`: for a shared computer. The session has a lifetime, and the element's own client uses `tabStorage()`. If
 *   you set `client`, open it with that storage yourself.
 * - `lifetime-ms`: the longest lifetime of the session. With `shared`, it defaults to an hour.
 * - `hide-status`: neither asks for the service's status nor shows a known outage.
 *
 * Events, which bubble:
 * - `kindred-linked`: `detail` is the `Session`. It also fires for a stored session, unless the cluster says that it
 *   has ended or is lost. If `client` is a `LinkClient`, the cluster is not asked.
 * - `kindred-failed`: `detail` is the `Failure`.
 *
 * If the element gets its first listener after the event, as in a server-rendered page, it repeats the event without
 * bubbling. In React, use `KindredLink` from `@kindred/sdk/react`.
 *
 * The element inherits the page's font and text color, and follows its `color-scheme`.
 * - CSS properties: `--kindred-accent`, `--kindred-on-accent`, `--kindred-muted`, `--kindred-warning`,
 *   `--kindred-danger`, `--kindred-radius` and `--kindred-qr-size`.
 * - Parts: `icon`, `title`, `text`, `qr`, `placeholder`, `code`, `countdown`, `actions`, `button` with `primary` or
 *   `secondary`, `outage`, `notice`, `alert`, `reason`, `diagnosis`, `server-message`, `steps` and `figures`.
 * - The slot `below-qr` is shown with the QR code.
 *
 * Removing the element does not cancel the pairing, which other tabs may show too. `cancelLink` does.
 *
 * `kindred-linked` proves nothing to your backend, which must check the token of each request.
 *
 * @example
 * {@includeCode ../../examples/login-page.ts#element}
 *
 * @hideconstructor
 */
export class KindredLinkElement extends KindredElement {
  /** The attributes that may change while the element is shown. */
  static readonly observedAttributes = [
    'url',
    'account',
    'method',
    'device-name',
    'app-version',
    'hide-status',
    'shared',
    'lifetime-ms',
  ];

  #client?: Client;
  #running?: { flow: Flow; source: Client | string | null; settings: Settings };
  /** The types of event that have ever had a listener on this element. */
  readonly #listened = new Set<string>();

  /** The session that `kindred-linked` announced, while the browser is linked. */
  get session(): Session | undefined {
    return this.#running?.flow.session;
  }

  /** @hidden */
  override addEventListener: HTMLElement['addEventListener'] = (
    ...args: Parameters<HTMLElement['addEventListener']>
  ) => {
    super.addEventListener(...args);
    this.#repeatMissed(args[0]);
  };

  /** The app's own client, which the element never closes. */
  get client(): Client | undefined {
    return this.#client;
  }

  /** Takes the place of `url`. An element that has neither after 5 s shows an error. */
  set client(client: Client | undefined) {
    this.#client = client;
    this.#schedule();
  }

  /** Called by the browser. Checks the stored session, joins the pairing in progress, or starts one. */
  connectedCallback(): void {
    this.adopt('texts', 'client');
    this.#schedule();
  }

  /** Called by the browser. Closes the element's own client, and leaves the pairing open. */
  disconnectedCallback(): void {
    this.#schedule();
  }

  /** Called by the browser. Applies the new attributes. */
  attributeChangedCallback(): void {
    this.#schedule();
  }

  protected view(t: Translator): Child[] {
    return this.#running ? linkView(this.#running.flow, t) : [];
  }

  /** Only the first listener counts, because frameworks add a new one at each render, which the event may cause. */
  #repeatMissed(type: string): void {
    if (this.#listened.has(type)) return;
    this.#listened.add(type);
    const { session, failure } = this.#running?.flow ?? {};
    const isFailed = type === 'kindred-failed' && failure?.reason !== 'TICKET_CANCELLED';
    const detail = type === 'kindred-linked' ? session : isFailed && failure;
    if (detail) queueMicrotask(() => this.dispatchEvent(new CustomEvent(type, { detail })));
  }

  /** A move is a removal and an insertion, and frameworks set properties one by one. Only the result counts. */
  #schedule(): void {
    queueMicrotask(() => {
      this.#reconcile();
      this.draw();
    });
  }

  #reconcile(): void {
    const source = this.#client ?? this.getAttribute('url');
    if (!this.isConnected || source !== this.#running?.source) {
      this.#running?.flow.stop();
      this.#running = undefined;
    } else if (this.#running.settings.isTabOnly !== this.#settings().isTabOnly) {
      void this.#running.flow.cancel();
      this.#running = undefined;
    }
    if (!this.isConnected) return;
    const last = this.#running;
    const flow = last?.flow ?? this.#createFlow(source);
    this.#running = { flow, source, settings: this.#settings() };
    if (last) flow.reconfigure(last.settings);
    else flow.start();
  }

  #createFlow(source: Client | string | null): Flow {
    const dispatch = (type: string, detail: unknown) =>
      this.dispatchEvent(new CustomEvent(type, { detail, bubbles: true, composed: true }));
    const { isTabOnly } = this.#settings();
    return new Flow({
      open: (signal) => open(source, isTabOnly, signal),
      settings: () => this.#settings(),
      onChange: () => this.draw(),
      onLinked: (session) => dispatch('kindred-linked', session),
      onFailed: (failure) => dispatch('kindred-failed', failure),
    });
  }

  #settings(): Settings {
    const attribute = (name: string) => this.getAttribute(name) || undefined;
    const isShared = this.hasAttribute('shared');
    const lifetime = attribute('lifetime-ms') ?? (isShared ? SHARED_LIFETIME_MS : undefined);
    return {
      account: attribute('account'),
      startsWithCode: attribute('method') === 'code',
      showsStatus: !this.hasAttribute('hide-status'),
      lifetimeMs: lifetime === undefined ? undefined : Number(lifetime),
      isTabOnly: isShared && !this.#client,
      device: { name: attribute('device-name'), appVersion: attribute('app-version') },
    };
  }
}

async function open(source: Client | string | null, isTabOnly: boolean, signal: AbortSignal): Promise<Client> {
  if (!source) {
    await sleep(CLIENT_WAIT_MS, signal);
    throw invalid('<kindred-link>', 'the attribute `url` or the property `client`');
  }
  if (typeof source !== 'string') return source;
  const client = await openOwn({ url: source, storage: isTabOnly ? tabStorage() : undefined }, signal);
  const close = () => void client.close();
  if (signal.aborted) close();
  else signal.addEventListener('abort', close);
  return client;
}

/** Only the full client can check a session, so a browser loads it only if it has one, or has lost one. */
async function openOwn(options: KindredOptions, signal: AbortSignal): Promise<Client & Pick<LinkClient, 'close'>> {
  const small = await LinkClient.open(options);
  if (!small.state.session && small.state.failure?.reason !== 'SESSION_LOST') return small;
  const full = await new Scope([signal], IMPORT_WAIT_MS)
    .run((signal) => abortable(signal, () => import('../kindred.js')))
    .catch(() => undefined);
  if (!full) return small;
  await small.close();
  return full.Kindred.open(options);
}
