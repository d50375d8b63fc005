// Follows docs/tutorial.md: runs its commands in their order, and uses the controls that it names in bold.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, onTestFinished } from 'vitest';
import { test } from './support/browser';
import { cluster } from './support/cluster';
import { eventually } from './support/eventually';
import * as ui from './support/pages';

const page = await readFile(new URL('../../docs/tutorial.md', import.meta.url), 'utf8');
const commands = [...page.matchAll(/```sh\n(.*?)\n```/gs)].flatMap(([, block = '']) => block.split('\n'));
const labels = [...page.matchAll(/\*\*(.*?)\*\*/g)].map(([, label = '']) => label);
const nextLabel = () => labels.shift() ?? expect.fail('the page names no further control');

/** Starts the page's next command, after the lines of `exports`, and with `value` in place of a word in capitals. */
function startNext(cwd: string, exports = '', value = '') {
  const command = commands.shift()?.replace(/\b[A-Z]+$/, value) ?? expect.fail('the page has no further command');
  const env = { PATH: `${dirname(cluster.binary)}:${process.env.PATH}` };
  const child = spawn('bash', ['-c', `${exports}\n${command.replace(/^kindred/, 'exec $&')} 2>&1`], { cwd, env });
  let output = '';
  child.stdout.on('data', (data) => (output += data));
  const closed = once(child, 'close');
  onTestFinished(async () => {
    child.kill('SIGINT');
    await closed;
  });
  return {
    /** Waits for the pattern, and returns its group. */
    prints: (pattern: RegExp) =>
      eventually(async () => {
        expect(output).toMatch(pattern);
        return pattern.exec(output)?.[1] ?? '';
      }),
    succeeds: async () => expect((await closed)[0], output).toBe(0),
  };
}

test('a reader can follow the tutorial', async ({ browser, newProfile }) => {
  const directory = await mkdtemp(join(tmpdir(), 'kindred-tutorial-'));
  onTestFinished(() => rm(directory, { recursive: true }));
  const dev = startNext(directory);
  const companion = await ui.openCompanion(await newProfile(browser, await dev.prints(/browser, open (\S+)\n/)));
  const popup = companion.waitForEvent('popup');
  await companion.getByRole('link', { name: nextLabel() }).click();
  const phone = await popup;
  const choose = () => ui.button(phone, nextLabel()).click();
  await phone.getByLabel(nextLabel()).fill('alice');
  await choose();
  await choose();
  await choose();
  await ui.hasHistory(companion);
  const stayedSignedIn = await ui.watchSignedIn(companion);

  const exports = await dev.prints(/From another terminal:\n(.*\n.*\n)/);
  const run = (value?: string) => startNext(directory, exports, value);
  await run().prints(/registered.*\n.*linked/);
  await run(await dev.prints(/boston-0 .*? (\d+) /)).succeeds();

  const tablet = run();
  await phone.getByLabel(nextLabel()).fill(await tablet.prints(/^(kindred:\S+)\n/m));
  await choose();
  await choose();
  await tablet.succeeds();
  await run().prints(/^eyJ/);

  await ui.button(phone, `${nextLabel()} tablet`).click();
  await ui.confirm(phone, 'Unlink');
  await ui.button(phone, 'Unlink tablet').waitFor({ state: 'detached' });
  await run().prints(/SIGNED_OUT/);
  await run(await run().prints(/(\w{32}) +tablet/)).prints(/USER_UNLINKED_FROM_PRIMARY/);
  await stayedSignedIn();
  expect(commands).toEqual([]);
});
