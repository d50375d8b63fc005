// The Android library, on the JVM, is the phone. tests/conformance/README.md describes its adapter.

import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { expect } from 'vitest';
import { BACKENDS } from '../../sdk/test/support/backends';
import { test } from './support/browser';
import { cluster } from './support/cluster';
import { WAIT_MS } from './support/eventually';
import * as ui from './support/pages';

const SCRIPT = fileURLToPath(new URL('../../scripts/android', import.meta.url));
/** The first run installs the toolchain and compiles the library. */
const TIMEOUT_MS = 900_000;

function startAdapter() {
  const adapter = spawn(SCRIPT, ['adapter'], { stdio: ['pipe', 'pipe', 'inherit'] });
  const exited = once(adapter, 'exit');
  const replies = createInterface(adapter.stdout)[Symbol.asyncIterator]();
  return {
    async call(op: string, fields: object = {}): Promise<Record<string, unknown>> {
      adapter.stdin.write(`${JSON.stringify({ op, timeoutMs: WAIT_MS, ...fields })}\n`);
      const line = await replies.next();
      if (line.done) throw new Error(`the adapter exited during ${op}; see its output above`);
      const { ok } = JSON.parse(line.value);
      if (!ok) throw new Error(`${op} failed: ${line.value}`);
      return ok;
    },
    async stop(): Promise<void> {
      adapter.kill();
      await exited;
    },
  };
}

test(
  'the Android library links a browser from a screenshot, unlinks it, and calls each backend package',
  { timeout: TIMEOUT_MS },
  async ({ newProfile, onTestFinished }) => {
    const storage = await mkdtemp(join(tmpdir(), 'kindred-android-'));
    const phone = startAdapter();
    onTestFinished(() => phone.stop().finally(() => rm(storage, { recursive: true })));
    const account = `ann-${randomUUID().slice(0, 8)}`;
    await phone.call('open', { url: cluster.url, storage, name: "Ann's Android" });
    const { session: primary } = await phone.call('signIn', { account });

    const companion = await ui.openCompanion(await newProfile(), 'Laptop');
    const text = ui.decodeScreenshot(await companion.screenshot());
    expect(text).toContain('kindred://link/1?');
    expect(await phone.call('scan', { text })).toMatchObject({ name: 'Laptop' });
    await ui.heading(companion, 'Approve on your phone');
    const { session } = await phone.call('approve');
    await ui.shows(companion, `Signed in as ${account}`);
    await ui.listsDevices(companion, ["Ann's Android", 'Laptop']);

    await phone.call('unlink', { session });
    await ui.heading(companion, 'You were signed out');
    expect(await ui.fact(companion, 'By').textContent()).toBe("Ann's Android");
    expect(await phone.call('list')).toEqual({ sessions: [primary] });

    for (const { name, start } of BACKENDS) {
      const { url, stop } = await start(cluster.backend);
      onTestFinished(stop);
      await phone.call('open', { url: cluster.url, storage: await mkdtemp(join(storage, name)), name });
      await phone.call('signIn', { account: account + name });
      expect(await phone.call('useApi', { url })).toEqual({ answers: [account + name, 'hello', '4401'] });
    }
  },
);
