import type { Attempt, Stage } from '../status/types.js';
import type { PairingPhase } from '../storage/record.js';
import type { Pairing } from '../types.js';

/** The stage that a pairing is waiting for at each step. */
const STAGES: Record<Pairing['step'], Stage> = {
  opening: 'open',
  offered: 'scan',
  scanned: 'approve',
  approved: 'link',
};

/** Describes a pairing for its diagnosis. */
export function attemptOf({ device, region, policyVersion }: PairingPhase, pairing: Pairing | undefined): Attempt {
  const { platform, appVersion } = device;
  return { stage: STAGES[pairing?.step ?? 'opening'], region, platform, appVersion, policyVersion };
}
