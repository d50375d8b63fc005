import { Time } from '../../ui/text';

const HOUR_MS = 3_600_000;

interface Props {
  /** The device's own limit, which the owner can only shorten. */
  requestedMs?: number;
  value?: number;
  onChange: (lifetimeMs: number | undefined) => void;
}

export function Lifetime({ requestedMs = Infinity, value, onChange }: Props) {
  return (
    <>
      {requestedMs < Infinity && (
        <p>
          It asks to stay signed in only until <Time at={Date.now() + requestedMs} />.
        </p>
      )}
      {requestedMs > HOUR_MS && (
        <label class="check">
          <input type="checkbox" checked={!!value} onChange={() => onChange(value ? undefined : HOUR_MS)} />
          Shared computer: sign out in 1 hour
        </label>
      )}
    </>
  );
}
