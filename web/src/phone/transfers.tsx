import type { Device, HandoffStatus, Kindred } from '@kindred/sdk';
import { useEffect, useRef } from 'preact/hooks';
import { hex } from '../history/crypto';
import { sendHistory, storedTransfers, type Transfer } from '../history/send';
import { useStored } from '../stored';
import { runExclusively } from '../tasks';

const OUTCOMES: Partial<Record<HandoffStatus['state'], string>> = {
  completed: 'History sent',
  skipped: 'History skipped',
  failed: 'History could not be sent',
  expired: 'History was not delivered in time',
};

const STALLS = { source: 'Resuming', companion: 'Waiting for that device', server: 'Waiting for the server' };

/** Runs the unfinished transfer of each linked device, and returns all their transfers by session id. */
export function useTransfers(kindred: Kindred, devices: readonly Device[]): Map<string, Transfer> {
  const stored = useStored(storedTransfers) ?? [];
  const transfers = new Map<string, Transfer>();
  for (const device of devices) {
    const transfer = stored.find(({ deviceKey }) => deviceKey === hex(device.deviceKey));
    if (transfer) transfers.set(device.id, transfer);
  }

  const running = useRef(new Map<string, () => void>()).current;
  useEffect(() => {
    for (const [id, stop] of running) {
      if (transfers.get(id)?.key) continue;
      stop();
      running.delete(id);
    }
    for (const [id, { ticket, key }] of transfers) {
      if (!key || running.has(id)) continue;
      const stop = runExclusively(`send/${id}`, (signal) => sendHistory(kindred, ticket, id, signal));
      running.set(id, stop);
    }
  });
  useEffect(() => () => running.forEach((stop) => stop()), [running]);
  return transfers;
}

export function TransferProgress({ transfer }: { transfer: Transfer | undefined }) {
  if (!transfer) return null;
  const { state = 'not-started', manifest, chunksAcked = 0, stall } = transfer.status ?? {};
  if (OUTCOMES[state]) return <small>{OUTCOMES[state]}</small>;
  return (
    <div class="transfer">
      <small>{stall ? STALLS[stall.owner] : 'Sending history'}…</small>
      <progress aria-label="Chats delivered" max={manifest?.chunks ?? 1} value={chunksAcked} />
    </div>
  );
}
