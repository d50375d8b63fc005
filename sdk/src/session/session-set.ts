import { equal, sha256 } from '../encoding/bytes.js';
import { changeBytes } from '../encoding/canonical.js';
import type { SessionRecord } from '../gen/kindred/session/v1/model_pb.js';
import type { SetChange } from '../gen/kindred/session/v1/session_pb.js';

export interface SessionSet {
  setVersion: bigint;
  setDigest: Uint8Array;
  sessions: SessionRecord[];
}

/** Returns the set after a change, or undefined if the change does not extend its digest chain. */
export async function applyChange(set: SessionSet, change: SetChange): Promise<SessionSet | undefined> {
  const ended = change.ended.flatMap((tombstone) => tombstone.session ?? []);
  const isIn = (records: SessionRecord[]) => (record: SessionRecord) =>
    records.some((other) => equal(other.session, record.session));
  const follows =
    change.version === set.setVersion + 1n &&
    change.added.length + ended.length > 0 &&
    ended.every(isIn(set.sessions)) &&
    !change.added.some(isIn(set.sessions)) &&
    equal(await sha256(changeBytes(set.setDigest, change)), change.digest);
  if (!follows) return undefined;
  const kept = set.sessions.filter((record) => !isIn(ended)(record));
  return { setVersion: change.version, setDigest: change.digest, sessions: [...kept, ...change.added] };
}
