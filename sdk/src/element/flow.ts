// Drives one client for <kindred-link>, and holds what the client's state does not say. It knows no DOM.
import { isSame } from '../client/state.js';
import { KindredError, messageOf } from '../errors.js';
import type { Kindred } from '../kindred.js';
import type { LinkClient } from '../link.js';
import type { Diagnosis, ServiceStatus } from '../status/types.js';
import type { DeviceDescription, Failure, Pairing, Session, State } from '../types.js';
import { pollStatus } from './outage.js';

/** A shorter interruption, such as a leader change, needs no explanation. */
const STUCK_AFTER_MS = 5_000;
const REDIAGNOSE_MS = 30_000;
/** How long a stored session waits for the cluster's word. */
const CHECK_MS = 5_000;
/** With this reason, an aborted `link` does not cancel the pairing. */
const LEFT = new KindredError('CLOSED', 'the element no longer waits for this call');

/** A `Kindred` or a `LinkClient`. */
export type Client = Pick<LinkClient, 'state' | 'on' | 'link' | 'cancelLink' | 'reset' | 'diagnose'> &
  Partial<Pick<Kindred, 'listDevices' | 'status'>>;

type Stage = 'starting' | 'cancelling' | 'linking';

export interface Settings {
  account?: string;
  startsWithCode: boolean;
  showsStatus: boolean;
  lifetimeMs?: number;
  /** Whether the element's own client keeps the device only in this tab. */
  isTabOnly: boolean;
  device: Partial<DeviceDescription>;
}

export interface Host {
  /** A linked browser may get a fuller client than before. Aborting the signal releases the client. */
  open(signal: AbortSignal): Promise<Client>;
  settings(): Settings;
  onChange(): void;
  onLinked(session: Session): void;
  onFailed(failure: Failure): void;
}

/** Only the start and the user's actions open a ticket, so an unattended page stops at its first expired code. */
export class Flow {
  /** The account of the current or last ticket, if that is for a typed code. Empty if any account may type it. */
  account?: string;
  session?: Session;
  failure?: Failure;
  diagnosis?: Diagnosis | 'pending';
  status?: ServiceStatus;

  readonly #host: Host;
  readonly #lifetime = new AbortController();
  #client?: Client;
  /** The action in progress. Aborting it leaves the pairing, which other tabs may show too. */
  #action?: AbortController;
  #stage?: Stage;
  #error?: KindredError;
  /** The ticket and step that were last seen. */
  #progress?: string;
  /** What is being diagnosed: a failure's reason, or a pairing that is stuck. */
  #symptom?: string;
  #diagnosing?: AbortController;
  /** Outlasts the symptom, so that a connection that keeps breaking is not diagnosed each time. */
  #nextDiagnosisMs = 0;
  #polling?: AbortController;

  constructor(host: Host) {
    this.#host = host;
  }

  get state(): State | undefined {
    return this.#client?.state;
  }

  get isTabOnly(): boolean {
    return this.#host.settings().isTabOnly;
  }

  /** Whether it is still unknown if this browser is linked. */
  get isStarting(): boolean {
    return this.#stage === 'starting';
  }

  /** Whether the service has no room for the pairing yet. That needs neither a warning nor a diagnosis. */
  get isInLine(): boolean {
    return this.state?.pairing?.step === 'opening' && this.state.busy?.metadata.waiting === 'true';
  }

  /** The pairing to show, which is a placeholder while the action that opens it is in progress. */
  get pairing(): Pairing | undefined {
    const pairing = this.#stage === 'cancelling' ? undefined : this.state?.pairing;
    const method = this.account === undefined ? 'qr' : 'code';
    return pairing ?? (this.#stage && { method, step: 'opening', contested: false });
  }

  /** Opens the client. Then it checks the stored session, joins the pairing in progress, or starts one. */
  start(): void {
    void this.#run('starting', async (signal) => {
      const client = this.#client ?? (await this.#open());
      signal.throwIfAborted();
      const { status, pairing } = client.state;
      if (status === 'linked') return checkSession(client, signal);
      if (status === 'recovering') return;
      const { startsWithCode, account = pairing?.account ?? '' } = this.#host.settings();
      this.#link(startsWithCode || pairing?.method === 'code' ? account : undefined);
    });
  }

  stop(): void {
    for (const controller of [this.#lifetime, this.#action, this.#diagnosing, this.#polling]) controller?.abort(LEFT);
  }

  /** Like `stop`, but first cancels the pairing, so that a late approval cannot link the client's storage. */
  async cancel(): Promise<void> {
    this.#action?.abort(LEFT);
    await this.#client?.cancelLink().catch(() => {});
    this.stop();
  }

  /** Applies the settings that differ from `last`. The user's choice of method stays, unless the page's has changed. */
  reconfigure(last: Settings): void {
    if (!this.state || this.state.session) return;
    this.#pollWhileUnlinked();
    const { startsWithCode, account, device, lifetimeMs } = this.#host.settings();
    const usesCode = this.account !== undefined;
    if (startsWithCode !== last.startsWithCode) return startsWithCode ? this.useCode() : this.replace(undefined);
    if (usesCode && account !== last.account) this.useCode();
    else if (this.pairing && (!isSame(device, last.device) || !Object.is(lifetimeMs, last.lifetimeMs))) this.retry();
  }

  useCode(): void {
    this.replace(this.#host.settings().account ?? '');
  }

  useQr(): void {
    this.replace(undefined);
  }

  retry(): void {
    if (this.state && !this.state.session) this.replace(this.account);
    else this.start();
  }

  /** Cancels the ticket, and opens one for a typed code or, if `account` is undefined, for a QR code. */
  replace(account: string | undefined): void {
    this.#link(account, (client, signal) => client.cancelLink({ signal }));
  }

  reset(): void {
    this.#link(this.account, (client, signal) => client.reset({ signal }));
  }

  async #open(): Promise<Client> {
    const { signal } = this.#lifetime;
    const client = await this.#host.open(signal);
    signal.throwIfAborted();
    signal.addEventListener('abort', client.on('change', this.#update));
    this.#client = client;
    this.#update();
    return client;
  }

  #link(account: string | undefined, cancel?: (client: Client, signal: AbortSignal) => Promise<unknown>): void {
    const client = this.#client;
    if (!client) return;
    this.account = account;
    void this.#run(cancel ? 'cancelling' : 'linking', async (signal) => {
      await cancel?.(client, signal);
      signal.throwIfAborted();
      this.#stage = 'linking';
      const { device, lifetimeMs } = this.#host.settings();
      const method = account === undefined ? 'qr' : 'code';
      await client
        .link({ method, account: account || undefined, device, lifetimeMs, signal })
        .catch((error: KindredError) => {
          // The state tells of a cancellation, and of a pairing that outlives the deadline of its call.
          const isLate = client.state.pairing && (error.retryable || error.reason === 'TIMED_OUT');
          if (!isLate && error.reason !== 'TICKET_CANCELLED') throw error;
        });
    });
  }

  async #run(stage: Stage, action: (signal: AbortSignal) => Promise<void>): Promise<void> {
    this.#action?.abort(LEFT);
    const { signal } = (this.#action = new AbortController());
    this.#stage = stage;
    this.#error = undefined;
    this.#update();
    const error = await action(signal).then(() => undefined, toError);
    if (signal.aborted) return;
    this.#stage = undefined;
    this.#error = error;
    this.#update();
  }

  readonly #update = (): void => {
    if (this.#lifetime.signal.aborted) return;
    const { state, session: lastSession, failure: lastFailure } = this;
    this.#follow(state);
    const isMismatch = (this.#error ?? state?.failure)?.reason === 'CLUSTER_MISMATCH';
    const stored = !this.#stage && (state?.status === 'unlinked' || isMismatch) ? state?.failure : undefined;
    // A session that is being checked or erased must not be announced.
    const isInDoubt = isMismatch || this.#stage === 'starting' || this.#stage === 'cancelling';
    const session = (this.session = isInDoubt ? undefined : state?.session);
    const failure = (this.failure = session ? undefined : (this.#error ?? stored));
    this.#diagnose(failure, state?.status === 'pairing' && state.connection === 'reconnecting' && !this.isInLine);
    this.#pollWhileUnlinked();
    this.#host.onChange();
    if (session && session.id !== lastSession?.id) {
      this.#host.onLinked(session);
      // Only the full client learns of a sign-out. The link stands even if that client cannot be loaded.
      if (!this.#client?.listDevices) this.#open().catch(() => {});
    }
    // Another tab cancels a ticket in order to open the next.
    if (failure && failure.reason !== lastFailure?.reason && failure.reason !== 'TICKET_CANCELLED') {
      this.#host.onFailed(failure);
    }
  };

  /** Progress, even that of another tab, outdates this tab's error. */
  #follow(state: State | undefined): void {
    const { pairing, session } = state ?? {};
    const progress = session?.id ?? (pairing && `${pairing.ticket} ${pairing.step}`);
    if (progress && progress !== this.#progress) {
      this.#error = undefined;
      if (pairing && this.#stage !== 'cancelling') {
        this.account = pairing.method === 'code' ? (pairing.account ?? '') : undefined;
      }
    }
    this.#progress = progress;
  }

  #pollWhileUnlinked(): void {
    const client = this.#client;
    if (!client || client.state.session || !this.#host.settings().showsStatus) {
      this.#polling?.abort();
      this.#polling = this.status = undefined;
    } else if (!this.#polling) {
      this.#polling = new AbortController();
      const show = (status: ServiceStatus) => {
        this.status = status;
        this.#host.onChange();
      };
      pollStatus(client, show, this.#polling.signal).catch(() => {});
    }
  }

  #diagnose(failure: Failure | undefined, isStuck: boolean): void {
    const symptom = failure?.reason ?? (isStuck ? 'stuck' : undefined);
    if (symptom === this.#symptom) return;
    this.#symptom = symptom;
    this.diagnosis = undefined;
    this.#diagnosing?.abort();
    const { signal } = (this.#diagnosing = new AbortController());
    const show = (diagnosis?: Diagnosis) => {
      if (signal.aborted) return;
      this.diagnosis = diagnosis;
      this.#host.onChange();
    };
    const ask = (answer = this.#client?.diagnose(failure, { signal })) => {
      this.diagnosis ??= answer && 'pending';
      answer?.then(show, () => show());
    };
    // A refused method names its cause, so a statistical diagnosis would add nothing.
    if (failure?.attempt && failure.metadata.allowed_methods === undefined) ask(this.#error?.diagnosis);
    if (symptom !== 'stuck') return;
    const repeat = () => {
      ask();
      this.#nextDiagnosisMs = performance.now() + REDIAGNOSE_MS;
      timer = setTimeout(repeat, REDIAGNOSE_MS);
    };
    let timer = setTimeout(repeat, Math.max(STUCK_AFTER_MS, this.#nextDiagnosisMs - performance.now()));
    signal.addEventListener('abort', () => clearTimeout(timer));
  }
}

/**
 * Any call makes the client learn that its session has ended or is lost, which then shows in its state. An outage is no
 * sign-out, so only another cluster counts as a failure.
 */
async function checkSession(client: Client, signal: AbortSignal): Promise<void> {
  await client.listDevices?.({ signal, timeoutMs: CHECK_MS }).catch((error: KindredError) => {
    if (error.reason === 'CLUSTER_MISMATCH') throw error;
  });
}

/** The app's client may come from another copy of the SDK, whose errors are not instances of this one's class. */
function toError(error: unknown): KindredError {
  const isKindred = error instanceof Error && error.name === 'KindredError';
  return isKindred ? (error as KindredError) : new KindredError('UNSUPPORTED', messageOf(error));
}
