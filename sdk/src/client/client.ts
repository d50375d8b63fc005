import { withdrawable } from '../concurrency/cancellation.js';
import { Observable } from '../concurrency/observable.js';
import type { Context } from '../context.js';
import { enroll } from '../enrollment/common.js';
import { cancelPairing, link, withdrawPairing } from '../enrollment/link.js';
import { invalid, KindredError } from '../errors.js';
import type { DiagnoseOptions, Diagnosis, ServiceStatus, Symptom } from '../status/types.js';
import { NEW_RECORD } from '../storage/record.js';
import type { CallOptions, Events, LinkOptions, Session, State } from '../types.js';
import { isSame, toSession, toState } from './state.js';

/** Picks each event's value from the state. An event fires when its value changes to a defined one. */
const EVENTS: { [E in keyof Events]: (state: State) => Events[E] | undefined } = {
  change: (state) => state,
  connection: (state) => state.connection,
  'signed-out': (state) => state.signedOut,
};

/** What `Kindred` and `LinkClient` have in common: the state, the companion's side of a pairing, and diagnosis. */
export class Client {
  readonly #ctx: Context;
  readonly #state: Observable<State>;
  readonly #background: Promise<void>;
  #closing?: Promise<void>;

  /** `background` runs until the client is closed. */
  protected constructor(ctx: Context, background: () => Promise<void>) {
    this.#ctx = ctx;
    const derive = () => toState(ctx.store.record.value, ctx.live.value, ctx.gateway.retrying.value);
    this.#state = new Observable(derive());
    const refresh = () => {
      const state = derive();
      if (!isSame(state, this.state)) this.#state.set(state);
    };
    ctx.store.record.subscribe(refresh);
    ctx.live.subscribe(refresh);
    ctx.gateway.retrying.subscribe(refresh);
    this.#background = background().catch((error: unknown) => {
      if (!ctx.lifetime.signal.aborted) throw error;
    });
  }

  /** Stops this client and keeps the credentials. Calls in progress reject with CLOSED. */
  close(): Promise<void> {
    this.#ctx.lifetime.end(new KindredError('CLOSED', 'the client was closed; open another'));
    return (this.#closing ??= this.#background.finally(() => this.#ctx.store.close()));
  }

  /** A snapshot, which is replaced and never modified. */
  get state(): State {
    return this.#state.value;
  }

  /**
   * Listens for one of the {@link Events}, and returns a function that removes the listener. The listener is not called
   * for the present value, so read {@link state} first.
   */
  on<E extends keyof Events>(event: E, listener: (value: Events[E]) => void): () => void {
    if (!Object.hasOwn(EVENTS, event)) throw invalid('event', Object.keys(EVENTS).join(', '));
    let last = EVENTS[event](this.state);
    return this.#state.subscribe((state) => {
      const [before, value] = [last, EVENTS[event](state)];
      last = value;
      if (value !== undefined && (event === 'change' || !isSame(before, value))) listener(value);
    });
  }

  /** Asks how well the service works for everyone, and for the open incidents. Makes one attempt. */
  status(options?: CallOptions): Promise<ServiceStatus> {
    const ctx = this.#ctx;
    return ctx.run(options, (signal) => ctx.parts.status(ctx, signal));
  }

  /**
   * Finds the most likely cause of a failure: by default, of the one that ended the last pairing or that keeps the
   * device reconnecting. A failed `link`, `scan` or `approve` already has `error.diagnosis`.
   */
  diagnose(failure?: Symptom, options: DiagnoseOptions = {}): Promise<Diagnosis> {
    const ctx = this.#ctx;
    return ctx.run(options, (signal) => ctx.parts.diagnose(ctx, failure, options, signal));
  }

  /**
   * Links this device as a companion, or joins the pairing in progress. A pairing with another method, account or
   * lifetime is cancelled first. The default deadline applies only until there is a code to show. The pairing outlives
   * a deadline. Aborting `signal` cancels it in all tabs, as {@link cancelLink} does.
   *
   * A `Kindred` returns a stored session unless the cluster says within 5 s that it has ended or is lost. Any account
   * can scan a QR code, so show the user which one the device has joined.
   *
   * @throws {@link KindredError}, for example with TICKET_EXPIRED or TICKET_DENIED. Call again for a new code.
   *
   * @example
   * {@includeCode ../../examples/device.ts#link}
   */
  async link(options: LinkOptions = {}): Promise<Session> {
    const ctx = this.#ctx;
    const phase = await withdrawable(
      options.signal,
      () => ctx.wait(options, (signal) => link(ctx, options, signal)),
      () => withdrawPairing(ctx),
    );
    return toSession(phase, this.state.clockAheadMs);
  }

  /** Cancels the pairing in all tabs. Returns the session if the approval came first. */
  async cancelLink(options?: CallOptions): Promise<Session | undefined> {
    const ctx = this.#ctx;
    await ctx.run(options, (signal) => enroll(ctx, signal, (record) => cancelPairing(ctx, record, signal)));
    return this.state.session;
  }

  /**
   * Erases the key, the session and the pinned cluster id without telling the cluster. For a cluster that no longer
   * exists, and only at the user's request: a session stays live until another device unlinks it.
   */
  async reset(options?: CallOptions): Promise<void> {
    const ctx = this.#ctx;
    await ctx.run(options, (signal) => enroll(ctx, signal, () => ctx.store.update(() => ({ ...NEW_RECORD }))));
    await ctx.store.discardToken();
  }
}
