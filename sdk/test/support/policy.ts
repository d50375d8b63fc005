import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished } from 'vitest';
import { ctl, temporaryDirectory } from './devices.js';

/** Rolls a policy out to everyone until the test ends, and returns its version. */
export async function usePolicy(policy: string): Promise<number> {
  const file = join(temporaryDirectory(), 'plan.toml');
  writeFileSync(file, `[policy]\n${policy}\n[[stages]]\npercent = 50\nbake = "1s"\nmin_attempts = 0\n`);
  await ctl('rollout', 'start', file);
  onTestFinished(() => ctl('rollout', 'rollback'));
  await expect.poll(async () => (await ctl('rollout', 'status')).rollouts[0].state).toBe('completed');
  // A node learns of the completion a moment later. An operator's change returns only once all nodes know of it.
  const { incident } = await ctl('incident', 'open', '--message', 'barrier');
  await ctl('incident', 'close', String(incident.id));
  return (await ctl('rollout', 'status')).active.version;
}
