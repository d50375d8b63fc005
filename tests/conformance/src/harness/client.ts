import type { Adapter, AdapterProcess } from './adapter.js';
import type { Line, Operation, Reply, Request } from './protocol.js';
import { check, checkEqual, RULES } from './rules.js';

export function okOf<O extends Operation>(op: O, { ok, error, advice, checkCode, show }: Line<O>): Reply<O> {
  check(checkCode === undefined, `\`${op}\` waits for a recovery, although it should finish at once`);
  check(show === undefined, `\`${op}\` shows a code, although it should finish at once`);
  check(error === undefined, `\`${op}\` failed with ${error}${advice ? ` (${advice})` : ''}`);
  return ok;
}

export function checkError(op: Operation, line: Line, reasons: string[]): void {
  const found = line.error ?? JSON.stringify(line);
  check(reasons.includes(found), `\`${op}\` should fail with ${reasons.join(' or ')}, but answered ${found}`);
}

/** One device of the client under test. */
export class Client {
  #process?: AdapterProcess;
  /** The kill that a case has asked for, until the call that it interrupted is repeated. */
  #crash?: Promise<void>;
  #isAbandoned = false;

  constructor(
    private readonly adapter: Adapter,
    private readonly timeoutMs: number,
    private device: Request<'open'>,
  ) {}

  /** Opens the device, by default again from the same storage. */
  async open(storage = this.device.storage): Promise<void> {
    if (this.#isAbandoned) throw new Error('the case has ended');
    this.device = { ...this.device, storage };
    this.#process = await this.adapter.ready();
    await this.ok('open', this.device);
  }

  /** Kills the adapter. The call in progress is then repeated in a new process, as its user would. */
  async crash(): Promise<void> {
    await (this.#crash = this.#process?.kill());
  }

  /** Kills the adapter, and does not repeat its call. `open` starts it again. */
  async kill(): Promise<void> {
    await this.#process?.kill();
  }

  /** Keeps what is left of a failed case, such as a call or an unread line, from disturbing the next one. */
  async abandon(): Promise<void> {
    this.#isAbandoned = true;
    await this.#process?.kill();
  }

  /** Returns the first line of the answer. */
  async call<O extends Operation>(op: O, request: Request<O>): Promise<Line<O>> {
    this.#process?.send({ op, timeoutMs: this.timeoutMs, ...request });
    try {
      return await this.nextLine<O>();
    } catch (error) {
      if (!this.#crash) throw error;
      await this.#crash;
      this.#crash = undefined;
      await this.open();
      return this.call(op, request);
    }
  }

  nextLine<O extends Operation>(): Promise<Line<O>> {
    if (!this.#process) throw new Error('the device is not open');
    return this.#process.read();
  }

  async ok<O extends Operation>(op: O, request: Request<O>): Promise<Reply<O>> {
    return okOf(op, await this.call(op, request));
  }

  async fails<O extends Operation>(op: O, request: Request<O>, ...reasons: string[]): Promise<void> {
    checkError(op, await this.call(op, request), reasons);
  }

  /** Checks which session the storage holds. */
  async checkStored(session: string | undefined): Promise<void> {
    await this.open();
    checkEqual('the stored session', (await this.ok('state', {})).session, session, RULES.credentials);
  }
}
