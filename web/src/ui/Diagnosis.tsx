// The answer to "is it me or the server?".

import type { Advice, Cause, Diagnosis as Result, Evidence } from '@kindred/sdk';
import { useEffect, useId, useState } from 'preact/hooks';
import { Name, Untrusted } from './text';

const VERDICTS: Record<Cause, string> = {
  LOCAL_CLOCK: 'It is this device’s clock',
  LOCAL_NETWORK: 'It is this device’s network',
  LOCAL_STATE: 'It is this device, or its code',
  APP_VERSION: 'It is this version of the app',
  PLATFORM: 'It affects everyone on this platform',
  REGION: 'It is the service, in this region',
  ROLLOUT: 'It is a change in the service’s rules',
  ACCOUNT: 'It is this account',
  SERVER: 'It is the service, not you',
  UNKNOWN: 'No cause was found',
};

/** These replace the verdicts above if the approving device is the cause. */
const PHONE_VERDICTS: Partial<Record<Cause, string>> = {
  APP_VERSION: 'It is this version of the phone app',
  PLATFORM: 'It affects everyone with this kind of phone',
};

const ADVICE: Record<Advice, string> = {
  KEEP_SESSION: 'Stay signed in on your devices.',
  RENEW: 'Reload this page to renew the session.',
  UPDATE: 'Update the app.',
  WAIT: 'Try again later.',
  SWITCH_NETWORK: 'Try another network.',
  RELINK: 'Link again with a new code.',
};

const DIMENSIONS: Record<string, string | undefined> = {
  region: 'Region',
  home_region: 'Account region',
  platform: 'Platform',
  app_version: 'App version',
  approver_platform: 'Phone platform',
  approver_app_version: 'Phone app',
  policy_version: 'Policy',
};

/** A smaller offset is not worth a user's attention. */
const CLOCK_TOLERANCE_MS = 2_000;

/** Keeps showing the previous result until a newer one arrives. */
export function Diagnosis({ pending }: { pending: Promise<Result> }) {
  const id = useId();
  const [result, setResult] = useState<Result>();
  useEffect(() => {
    let isCurrent = true;
    void pending.then((result) => isCurrent && setResult(result));
    return () => void (isCurrent = false);
  }, [pending]);
  return (
    <section class="diagnosis" aria-labelledby={id}>
      <h2 id={id}>Is it me or the server?</h2>
      <div class="verdict" aria-live="polite">
        {result ? <Verdict result={result} /> : <p class="muted">Checking…</p>}
      </div>
      {result && <Figures result={result} />}
    </section>
  );
}

function Verdict({ result: { cause, device, message, advice } }: { result: Result }) {
  const isPhone = device === 'approver';
  return (
    <>
      <strong>{(isPhone && PHONE_VERDICTS[cause]) || VERDICTS[cause]}</strong>
      <p>
        <Untrusted>{message}</Untrusted>
      </p>
      <ul aria-label="What to do">
        {advice.map((item) => (
          <li key={item}>{isPhone && item === 'UPDATE' ? 'Update the app on your phone.' : ADVICE[item]}</li>
        ))}
      </ul>
    </>
  );
}

function Figures({ result: { cause, evidence, partial, source, clockAheadMs } }: { result: Result }) {
  return (
    <details>
      <summary>Figures</summary>
      {evidence.length > 0 && (
        <table>
          <thead>
            <tr>
              <th scope="col">Attempts</th>
              <th scope="col">Failed</th>
              <th scope="col">Failed elsewhere</th>
            </tr>
          </thead>
          <tbody>{evidence.map(evidenceRow)}</tbody>
        </table>
      )}
      <p>
        Cause: <code>{cause}</code>. {clockAheadMs !== undefined && describeClock(clockAheadMs)}{' '}
        {source === 'local' && 'The service sent no figures, so this device drew its own conclusion.'}
        {source === 'server' && partial && 'Some servers did not report.'}
      </p>
    </details>
  );
}

function evidenceRow({ dimension, value, attempts, failures, otherAttempts, otherFailures }: Evidence) {
  return (
    <tr key={`${dimension} ${value}`}>
      <th scope="row">
        {dimension === 'all' ? 'All' : (DIMENSIONS[dimension] ?? dimension)}{' '}
        {dimension !== 'all' && <Name>{value || 'unknown'}</Name>}
      </th>
      <td>{share(failures, attempts)}</td>
      <td>{share(otherFailures, otherAttempts)}</td>
    </tr>
  );
}

function share(failures: number, attempts: number): string {
  return attempts === 0 ? '–' : `${failures} of ${attempts}`;
}

function describeClock(aheadMs: number): string {
  if (Math.abs(aheadMs) < CLOCK_TOLERANCE_MS) return 'This device’s clock is right.';
  return `This device’s clock is ${Math.round(Math.abs(aheadMs) / 1000)} s ${aheadMs > 0 ? 'ahead' : 'behind'}.`;
}
