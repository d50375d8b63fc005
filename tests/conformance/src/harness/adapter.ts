import { Child } from './child.js';
import { within } from './deadline.js';
import { type Line, type Operation, parseLine } from './protocol.js';
import { RULES, Violation } from './rules.js';

/** Time beyond a call's own deadline, in which an adapter may start and answer on a busy machine. */
const GRACE_MS = 60_000;
const QUOTED_CHARS_MAX = 200;

/** One run of an adapter's command. */
export class AdapterProcess {
  readonly #child: Child;
  /** The request that has no reply yet. */
  #pending?: { op: Operation; timeoutMs: number };

  constructor(command: string) {
    this.#child = new Child(['bash', '-c', command], 'KILL');
  }

  get isReady(): boolean {
    return this.#child.isRunning && !this.#pending;
  }

  send(request: { op: Operation; timeoutMs: number }): void {
    this.#pending = request;
    this.#child.writeLine(JSON.stringify(request));
  }

  /** Returns the next line for the pending request. */
  async read<O extends Operation>(): Promise<Line<O>> {
    if (!this.#pending) throw new Error('no request is pending');
    const { op, timeoutMs } = this.#pending;
    const violation = (problem: string) => new Violation(problem + this.#child.logClause, RULES.adapter);
    const waitMs = timeoutMs + GRACE_MS;
    const late = () => violation(`\`${op}\` got no reply in ${waitMs / 1000} s; keep timeoutMs, and flush each line`);
    const text = await within(waitMs, this.#child.readLine(), late);
    if (text === undefined) throw violation(`the adapter ended with ${await this.#child.stop()} during \`${op}\``);
    const line = parseLine(op as O, text);
    if (typeof line === 'string') {
      throw violation(`\`${op}\` wrote ${JSON.stringify(text.slice(0, QUOTED_CHARS_MAX))}: ${line}`);
    }
    if (line.checkCode === undefined && line.show === undefined) this.#pending = undefined;
    return line;
  }

  async kill(): Promise<void> {
    await this.#child.stop();
  }
}

/** A client under test. Its process starts when it is needed, and again after it has ended or hung. */
export class Adapter {
  #process?: AdapterProcess;

  constructor(
    readonly name: string,
    private readonly command: string,
  ) {}

  async ready(): Promise<AdapterProcess> {
    if (this.#process?.isReady) return this.#process;
    await this.kill();
    return (this.#process = new AdapterProcess(this.command));
  }

  async kill(): Promise<void> {
    await this.#process?.kill();
  }
}
