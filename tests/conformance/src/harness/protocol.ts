// The adapter protocol of README.md, as types.

type NoFields = object;

/** The request and the `ok` reply of each operation. */
interface Operations {
  open: [{ url: string; storage: string; name: string }, void];
  state: [NoFields, { session?: string }];
  signIn: [{ account: string }, { session: string }];
  scan: [{ text: string }, { name: string; number?: string }];
  approve: [{ envelope?: string; replaces?: string }, { session: string }];
  deny: [NoFields, void];
  list: [NoFields, { sessions: string[] }];
  unlink: [{ session: string }, void];
  unlinkOthers: [NoFields, void];
  authorize: [{ method: string; url: string; nonce?: string }, { authorization: string; dpop: string }];
  signOut: [{ endCompanions: boolean }, void];
  approveRecovery: [{ checkCode: string }, void];
  objectToRecovery: [NoFields, void];
  deleteAccount: [NoFields, void];
  handoff: [{ session: string; chunks: number; totalBytes: number; references: string[] }, { sent: number[] }];
  link: [{ account?: string }, { session: string; envelope?: string }];
  cancelLink: [NoFields, void];
  join: [{ account: string }, { session: string }];
  receive: [NoFields, { received: number[]; references: string[] }];
  skip: [NoFields, void];
  status: [NoFields, { condition: string }];
}

export type Operation = keyof Operations;
export type Request<O extends Operation> = Operations[O][0] & { timeoutMs?: number };
export type Reply<O extends Operation> = Operations[O][1];

/** One line of an adapter's output. It has exactly one of `ok`, `error`, `checkCode` and `show`. */
export interface Line<O extends Operation = Operation> {
  ok?: Reply<O>;
  error?: string;
  advice?: string;
  checkCode?: string;
  show?: string;
}

const REQUIRED: { [O in Operation]?: Record<string, 'string' | 'array'> } = {
  signIn: { session: 'string' },
  link: { session: 'string' },
  join: { session: 'string' },
  receive: { received: 'array', references: 'array' },
  scan: { name: 'string' },
  approve: { session: 'string' },
  list: { sessions: 'array' },
  authorize: { authorization: 'string', dpop: 'string' },
  handoff: { sent: 'array' },
  status: { condition: 'string' },
};

const typeOf = (value: unknown) => (Array.isArray(value) ? 'array' : typeof value);

/** Returns the line, or what is wrong with it. `null` counts as an absent field. */
export function parseLine<O extends Operation>(op: O, text: string): Line<O> | string {
  let line: Record<string, unknown> | undefined;
  try {
    line = JSON.parse(text, (_, value: unknown) => value ?? undefined) as typeof line;
  } catch {
    return 'it is not JSON; write logs to stderr';
  }
  const present = ['ok', 'error', 'checkCode', 'show'].filter((name) => line?.[name] !== undefined);
  const [kind] = present;
  if (!line || !kind || present.length > 1) return 'it must have exactly one of `ok`, `error`, `checkCode` and `show`';
  if (kind !== 'ok') return typeof line[kind] === 'string' ? line : `\`${kind}\` must be a string`;
  if (typeOf(line.ok) !== 'object') return '`ok` must be an object';
  const fields = line.ok as Record<string, unknown>;
  const wrong = Object.entries<string>(REQUIRED[op] ?? {}).find(([name, type]) => typeOf(fields[name]) !== type);
  return wrong ? `\`ok\` must have the ${wrong[1]} \`${wrong[0]}\`` : line;
}
