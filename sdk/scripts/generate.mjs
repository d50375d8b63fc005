// Generates src/gen from the protos. With --check, fails if the committed code differs, and changes nothing.
import { Buffer } from 'node:buffer';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import process from 'node:process';

// A file's descriptor is one string, which a bundler cannot trim. So src/gen/link has only what a login page calls.
const LINK_TYPES = [
  'kindred.account.v1.Account.GetCluster',
  'kindred.pairing.v1.Pairing.CancelTicket',
  'kindred.pairing.v1.Pairing.OpenTicket',
  'kindred.pairing.v1.Pairing.WatchTicket',
  'kindred.session.v1.ListSessionsReply',
  'kindred.session.v1.Nonces.GetNonce',
  'kindred.status.v1.Status.Diagnose',
  'kindred.status.v1.Status.GetSummary',
];

// Fields of those calls that the SDK neither sends nor reads. The decoder skips them.
const UNUSED_FIELDS = {
  GetClusterReply: ['regions', 'region', 'instance'],
  GetNonceReply: ['first_slot', 'slot_count'],
  CancelTicketReply: ['cancelled', 'refused'],
  Offered: ['reference'],
  OpenTicketReply: ['watch_secret', 'reference'],
  Requester: ['location'],
  Token: ['expires_after_ms'],
  WatchTicketRequest: ['watch_secret'],
};

// Messages of which it reads only these fields.
const USED_FIELDS = {
  ListSessionsReply: ['sessions', 'account_name'],
  Receipt: ['policy_version'],
  SessionRecord: ['session', 'linked_wall_ms', 'lifetime_ms'],
};

function buf(args, input) {
  const options = { input, stdio: ['pipe', 'pipe', 'inherit'], maxBuffer: 64 * 1024 * 1024 };
  const { error, status, stdout } = spawnSync('buf', args, options);
  if (error) throw new Error(`cannot run buf (${error.message}); put it on PATH`);
  if (status !== 0) throw new Error(`buf ${args[0]} failed`);
  return stdout;
}

function generate(output) {
  buf(['generate', '--output', output]);
  const types = LINK_TYPES.flatMap((name) => ['--type', name]);
  const image = JSON.parse(buf(['build', '../proto', ...types, '--exclude-source-info', '--output', '-#format=json']));
  // A file's options name its Go and Java packages.
  for (const file of image.file) delete file.options;
  for (const message of image.file.flatMap((file) => file.messageType ?? [])) {
    const isUsed = ({ name }) =>
      USED_FIELDS[message.name]?.includes(name) ?? !UNUSED_FIELDS[message.name]?.includes(name);
    message.field = message.field?.filter(isUsed);
  }
  // Only the listing uses this message, and a login page loads the listing's file in the background.
  const messagesOf = (file) => image.file.find(({ name }) => name === `kindred/session/v1/${file}.proto`).messageType;
  const index = messagesOf('model').findIndex(({ name }) => name === 'SessionRecord');
  messagesOf('session').push(...messagesOf('model').splice(index, 1));
  // Filtering again drops the types that only the removed fields used.
  const trimmed = buf(['build', '-#format=json', ...types, '--output', '-'], JSON.stringify(image));
  buf(['generate', '-', '--template', 'buf.gen.link.yaml', '--output', output], trimmed);
  for (const [name, code] of readCode(join(output, 'src/gen'))) {
    if (/^(link|google)\//.test(name))
      writeFileSync(join(output, 'src/gen', name), withCompressibleDescriptor(name, code));
  }
}

/** Writes the file's descriptor as ASCII text, for `toBase64` in src/encoding/descriptor.ts. */
function withCompressibleDescriptor(name, code) {
  const src = '../'.repeat(name.split('/').length);
  const escape = (byte) => (/[%\x80-\xff]/.test(byte) ? '%' : '\\x') + Buffer.from(byte, 'latin1').toString('hex');
  const encode = (base64) =>
    Buffer.from(base64, 'base64')
      .toString('latin1')
      .replace(/[^\w./]/g, escape);
  return code
    .replace(/^import /m, `import { toBase64 } from "${src}encoding/descriptor.js";\n$&`)
    .replace(/fileDesc\("(.*?)"/, (_, base64) => `fileDesc(toBase64("${encode(base64)}")`);
}

function readCode(directory) {
  const names = readdirSync(directory, { recursive: true }).filter((name) => name.endsWith('.ts'));
  return names.sort().map((name) => [name, readFileSync(join(directory, name), 'utf8')]);
}

function check() {
  const scratch = mkdtempSync(join(tmpdir(), 'kindred-sdk-'));
  try {
    generate(scratch);
    const [fresh, committed] = [scratch, '.'].map((root) => JSON.stringify(readCode(join(root, 'src/gen'))));
    if (fresh !== committed) throw new Error('sdk/src/gen is out of date; run `npm run generate`');
  } finally {
    rmSync(scratch, { recursive: true });
  }
}

try {
  if (process.argv.includes('--check')) check();
  else generate('.');
} catch (error) {
  process.stderr.write(`${error.message}\n`);
  process.exitCode = 1;
}
