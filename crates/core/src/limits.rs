//! Every limit of the domain, with the relations between them checked at compile time.
//!
//! Times are in milliseconds of *shard time* (see [`crate::state_machine::command::Entry`]) unless noted.

/// Longest account id.
pub const ACCOUNT_ID_BYTES_MAX: usize = 64;
/// Longest display name of an account.
pub const ACCOUNT_NAME_BYTES_MAX: usize = 256;
/// Longest platform, app version, location or place.
pub const LABEL_BYTES_MAX: usize = 64;
/// Longest web origin that a ticket records.
pub const ORIGIN_BYTES_MAX: usize = 255;
/// Longest display name of a device. It is opaque bytes.
pub const DISPLAY_NAME_BYTES_MAX: usize = 128;
/// Largest envelope of an approval. It is opaque, and is passed to the companion.
pub const ENVELOPE_BYTES_MAX: usize = 64 * 1024;

/// Default companion limit of an account.
pub const COMPANION_LIMIT_DEFAULT: u32 = 4;
/// Smallest settable companion limit.
pub const COMPANION_LIMIT_MIN: u32 = 1;
/// Largest settable companion limit.
pub const COMPANION_LIMIT_MAX: u32 = 64;

/// Lifetime of a QR ticket.
pub const QR_TICKET_TTL_MS: u64 = 160_000;
/// How long a ticket's first QR code is shown.
pub const REF_WINDOW_FIRST_MS: u64 = 60_000;
/// How long each later QR code of a ticket is shown.
pub const REF_WINDOW_MS: u64 = 20_000;
/// Lifetime of a CODE ticket.
pub const CODE_TICKET_TTL_MS: u64 = 180_000;
/// Failed attempts that lock a CODE ticket.
pub const CODE_TRIES_MAX: u8 = 5;
/// Retention of an account's codes after their last change, so that a late attempt gets the reason for its rejection.
pub const CODES_KEPT_MS: u64 = 2 * CODE_TICKET_TTL_MS;
/// A code notification that cannot reach the home region within this time is dropped, so that it does not delay other
/// effects. Codes expire there anyway, and the companion can open a new ticket.
pub const CODE_NOTICE_TTL_MS: u64 = 15_000;
/// Closed CODE tickets that an account remembers, so that a late or repeated AttachCode cannot revive one.
pub const CODES_OVER_MAX: usize = 16;

/// Quarantine, in which a new companion may end only itself (I20).
pub const QUARANTINE_MS: u64 = 24 * HOUR_MS;
/// Shortest lifetime that can be asked for a session.
pub const SESSION_LIFETIME_MS_MIN: u64 = 1_000;
/// Longest lifetime of a session that has one.
pub const SESSION_LIFETIME_MS_MAX: u64 = 365 * DAY_MS;
/// Default waiting period of an account recovery (I27).
pub const ACCOUNT_RECOVERY_WAIT_MS_DEFAULT: u64 = 72 * HOUR_MS;
/// Shortest waiting period of an account recovery, unless there is none.
pub const ACCOUNT_RECOVERY_WAIT_MS_MIN: u64 = 1_000;
/// Longest waiting period that can be configured.
pub const ACCOUNT_RECOVERY_WAIT_MS_MAX: u64 = 30 * DAY_MS;
/// Time to complete an account recovery after its waiting period.
pub const ACCOUNT_RECOVERY_READY_MS: u64 = 7 * DAY_MS;
/// A session's activity is recorded at most once in this period.
pub const SEEN_GRAIN_MS: u64 = DAY_MS;
/// Inactivity of a shard that stops the idle clock. A shard is inactive while it sees no session.
pub const SILENCE_MS: u64 = 3 * HOUR_MS;
/// Idle time after which a companion may be ended.
pub const COMPANION_IDLE_MS: u64 = 45 * DAY_MS;
/// Idle time that the warnings about a primary count down to. A primary is never ended for idleness.
pub const PRIMARY_IDLE_MS: u64 = 30 * DAY_MS;
/// How long before the idle limit each warning is issued, earliest first.
pub const IDLE_WARNINGS_MS: [u64; 2] = [7 * DAY_MS, 2 * DAY_MS];
/// Most sessions whose activity one Touch command records.
pub const SEEN_MAX: usize = 256;
/// Most sessions that one Sweep command checks for idleness.
pub const SWEEP_MAX: usize = 64;
/// Retention of the reply stored under a request id.
pub const RESULT_TTL_MS: u64 = 24 * HOUR_MS;
/// Retention of a ticket's outcome at the account.
pub const OUTCOME_TTL_MS: u64 = 90 * DAY_MS;
/// Retention of a settled ticket. Both devices can fetch the result again in this time.
pub const TICKET_KEPT_MS: u64 = 24 * HOUR_MS;
/// Retention of a ticket that ended unscanned. It also applies to its stored replies, but not after a typed code. From
/// cluster version 2.
pub const UNSCANNED_TICKET_KEPT_MS: u64 = 60_000;
/// Most unscanned QR tickets in the memory of a shard's leader. Further ones are written to the log.
pub const HELD_TICKETS_MAX: usize = 65_536;
/// Most stored replies in a ticket's own record: those of its Open, Scan and Approve, and one more.
pub const TICKET_REPLIES_MAX: usize = 4;
/// Retention of a tombstone before it is reduced to a stub.
pub const TOMBSTONE_TTL_MS: u64 = 90 * DAY_MS;
/// Token lifetime for gateways that follow the revocation feed.
pub const TOKEN_TTL_MS: u64 = 24 * HOUR_MS;
/// Token lifetime for gateways that only verify the JWT.
pub const TOKEN_SHORT_TTL_MS: u64 = 5 * 60_000;
/// Shortest interval at which devices can be set to renew their tokens.
pub const TOKEN_RENEW_MS_MIN: u64 = 60_000;
/// Longest such interval, with which a new cluster starts.
pub const TOKEN_RENEW_MS_MAX: u64 = HOUR_MS;
/// The interval of a cluster without the setting `tokens.renewal_interval`.
pub const TOKEN_RENEW_MS: u64 = 10 * 60_000;
/// Jitter of that interval. It spreads the renewals of devices that were linked at the same time. The jitter of
/// another interval is in proportion.
pub const TOKEN_RENEW_JITTER_MS: u64 = 2 * 60_000;
/// Longest fail-static period. For this long after its last contact with a node, a gateway may accept expired tokens.
pub const FAILSTATIC_MS_MAX: u64 = 24 * HOUR_MS;
/// Retention of a revocation in the feed. After it, no gateway accepts any token of the session.
pub const REVOCATION_TTL_MS: u64 = TOKEN_TTL_MS + FAILSTATIC_MS_MAX + HOUR_MS;
/// Revocations after which one query stops reading. It returns whole log entries, so it may return a few more.
pub const REVOCATIONS_SEEN_MAX: usize = 2_048;
/// Most suspended sessions of one account in one shard.
pub const SUSPENSIONS_MAX: usize = COMPANION_LIMIT_MAX as usize;
/// Longest suspension. After it, the primary must repeat the unlink.
pub const SUSPENSION_MS_MAX: u64 = 30 * DAY_MS;
/// Validity of a suspension notice at gateways.
pub const SUSPENSION_NOTICE_TTL_MS: u64 = 36 * HOUR_MS;
/// Interval at which a suspension notice is renewed.
pub const SUSPENSION_NOTICE_INTERVAL_MS: u64 = 24 * HOUR_MS;
/// How long a session stays suspended after its home region ended it, so that the revocation can propagate.
pub const SUSPENSION_LINGERS_MS: u64 = HOUR_MS;
/// Publication of a region key before it signs. Every gateway and node has it by then.
pub const REGION_KEY_AHEAD_MS: u64 = 48 * HOUR_MS;
/// Minimum publication time in an operator's early rotation. Longer than any cache of the published keys.
pub const REGION_KEY_AHEAD_MS_MIN: u64 = HOUR_MS;
/// How long a region key is active.
pub const REGION_KEY_ROTATION_MS: u64 = 24 * HOUR_MS;
/// Retention of a key after it stops signing. Everything that it signed has expired by then.
pub const REGION_KEY_PASSIVE_MS: u64 = TOKEN_TTL_MS + HOUR_MS;
/// Maximum age of a token signer's copy of the region keys.
pub const SIGNER_AGE_MS_MAX: u64 = HOUR_MS / 2;
/// Keys published ahead of use, per region and purpose.
pub const REGION_KEYS_AHEAD: usize = 2;
/// Most keys per region and purpose. At the limit, no key is added until one is removed.
pub const REGION_KEYS_MAX: usize = 16;
/// Largest encrypted key.
pub const SEALED_KEY_BYTES_MAX: usize = 128;
/// Lifetime of a server nonce.
pub const NONCE_TTL_MS: u64 = 5 * 60_000;
/// Lifetime of a server nonce in a request that opens a ticket. From cluster version 2.
pub const OPEN_NONCE_TTL_MS: u64 = 45_000;
/// How far a nonce may be ahead of the verifying leader. After an election, the new leader's estimate of shard time may
/// lag by at most one step.
pub const NONCE_AHEAD_MS_MAX: u64 = SHARD_TIME_STEP_MS_MAX;
/// Membership changes kept for gapless watches.
pub const CHANGES_KEPT: u64 = 1_024;
/// Audit events kept per account. Each takes about 100 bytes of the account record.
pub const RECORD_CHANGES_KEPT: usize = 64;

/// Default retention of events.
pub const EVENT_RETENTION_MS_DEFAULT: u64 = 3 * DAY_MS;
/// Longest retention of events that can be configured.
pub const EVENT_RETENTION_MS_MAX: u64 = 30 * DAY_MS;
/// Most events in one stored batch.
pub const EVENT_BATCH_MAX: usize = 256;
/// Most removed shards whose last event position the map keeps. The oldest is dropped first.
pub const REMOVED_LOGS_KEPT: usize = 16;
/// Most webhook endpoints that a node can have.
pub const WEBHOOKS_MAX: usize = 16;
/// Most endpoints whose progress is stored. The one that has been inactive longest is forgotten first.
pub const WEBHOOKS_KEPT: usize = 2 * WEBHOOKS_MAX;
/// Most undelivered events that an endpoint's sender keeps track of. Later ones wait in the event log.
pub const WEBHOOK_EVENTS_HELD_MAX: usize = 50_000;
/// Most of those events in one read or listing.
pub const HELD_EVENTS_PAGE_MAX: usize = 512;
/// Time from a fault's detection until webhooks announce it. Duplicate records of one fault merge meanwhile.
pub const FAULT_ANNOUNCEMENT_DELAY_MS: u64 = 15_000;
/// Time for which the record of an announced fault must be missing before webhooks report its end.
pub const FAULT_RECORD_LOST_MS: u64 = 60_000;
/// Most announced faults that are remembered for a webhook endpoint. Ended ones are forgotten first.
pub const ANNOUNCED_FAULTS_MAX: usize = 128;

/// Longest time between the arrival of a request and its proposal (`not_after`).
pub const PROPOSE_WITHIN_MS_MAX: u64 = 60_000;
/// Most that one entry advances shard time, so that a clock jump cannot fire a deadline (I18).
pub const SHARD_TIME_STEP_MS_MAX: u64 = 5_000;
/// Interval at which the leader ticks an otherwise idle shard.
pub const TICK_INTERVAL_MS: u64 = 1_000;
/// The leader of a ticket's shard takes over an approved ticket that its frontend has not linked within this time.
pub const SAGA_TAKEOVER_MS: u64 = 1_500;

/// Most commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 256;
/// Largest encoded log entry.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Most queued proposals per shard.
pub const PROPOSALS_QUEUED_MAX: usize = 1_024;
/// Most tickets in one Expire.
pub const EXPIRE_TICKETS_MAX: usize = 128;
/// Expired records that one Tick removes. Removals scheduled by one entry are never split, so a Tick may exceed this by
/// one such batch.
pub const TICK_REMOVALS_MAX: usize = 512;
/// Most consecutive Ticks that a leader proposes while expired records remain.
pub const TICKS_AT_ONCE_MAX: usize = 64;
/// Most tombstones of a deleted account that one Tick reduces to stubs.
pub const TICK_ERASES_MAX: usize = 128;
/// Most sessions that expire in one Tick.
pub const TICK_EXPIRIES_MAX: usize = 64;
/// Most effects in one AckEffects.
pub const ACK_EFFECTS_MAX: usize = 256;

/// Most timers returned by one read.
pub const TIMERS_SEEN_MAX: usize = 512;
/// Most timers that [`crate::state::due_timers`] scans to find matching ones.
pub const TIMERS_PASSED_MAX: usize = 16_384;

/// Highest epoch, version or session number of an imported account. Leaves room to grow without overflow.
pub const COUNTER_MAX: u64 = 1 << 62;

/// Most sessions in a list passed to Reconcile.
pub const VIEW_SESSIONS_MAX: usize = 256;
/// Most sessions in one validation batch or multi-session query.
pub const SESSIONS_PER_QUERY_MAX: usize = 512;

/// Most approvals in one batch message.
pub const APPROVALS_MAX: usize = 128;

/// Most regions of a cluster.
pub const REGIONS_MAX: usize = 64;
/// Most nodes in the registry, including decommissioned ones.
pub const NODES_MAX: usize = 256;
/// Former data directories remembered per node name.
pub const FORMER_MAX: usize = 4;
/// Longest name of a node or of its zone.
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// Longest address of a node, `host:port`.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// Longest path or URL of the backup location in which nodes archive their logs.
pub const ARCHIVE_LOCATION_BYTES_MAX: usize = 1_024;
/// Largest key with which nodes encrypt the archive.
pub const ARCHIVE_KEY_BYTES_MAX: usize = 4_096;
/// Most shards of a cluster that archives its logs.
pub const ARCHIVE_SHARDS_MAX: usize = 4_096;
/// How long a change may wait for the log archive before the cluster's status reports that.
pub const ARCHIVE_LAG_MS_MAX: u64 = 10_000;
/// Voters per shard, unless the region's policy says otherwise.
pub const VOTERS_DEFAULT: u8 = 3;
/// Most voters per shard.
pub const VOTERS_MAX: u8 = 5;
/// Most non-voting replicas per shard that a policy can ask for.
pub const LEARNERS_MAX: u8 = 8;
/// Most shards that the balancer copies at once.
pub const MOVES_MAX: usize = 4;
/// Most regions with a non-default placement policy.
pub const POLICIES_MAX: usize = 64;
/// Most shards placed manually.
pub const PLACED_MAX: usize = 256;
/// Longest value of a shared setting that an operator changes.
pub const SETTING_BYTES_MAX: usize = 128;
/// Most admitted machines.
pub const MACHINES_MAX: usize = NODES_MAX;
/// Largest CA certificate of a machine, in DER.
pub const MACHINE_CERTIFICATE_BYTES_MAX: usize = 2 * 1024;
/// Most removed machines whose keys stay on the list of refused certificates.
pub const REMOVED_MACHINES_MAX: usize = 256;
/// Most certificate names and keys that operators can refuse.
pub const REFUSED_CERTIFICATES_MAX: usize = 256;
/// Longest name by which a certificate can be refused.
pub const CERTIFICATE_ID_BYTES_MAX: usize = 512;
/// Longest note on a refused certificate.
pub const REFUSAL_NOTE_BYTES_MAX: usize = 128;

/// Counter range of one incarnation ([`crate::disaster_recovery::incarnation`]), for log indexes and account versions.
/// It lasts 34 years at 1,000 entries per second.
pub const INCARNATION_NUMBERS: u64 = 1 << 40;
/// Most disaster recoveries of a cluster; a restore counts as 16.
pub const INCARNATIONS_MAX: u64 = (1 << 12) - 1;
/// Token status-list indexes that a disaster recovery skips, because tokens of lost sessions may refer to them.
pub const STATUS_INDEXES_SKIPPED: u64 = 1 << 20;

/// Most replayed revocations in one command.
pub const REMINDERS_MAX: usize = 64;
/// Most tombstones that a link reads after a disaster recovery, from cluster version 4. An account with so many is
/// larger than [`ACCOUNT_PAYLOAD_BYTES_MAX`].
pub const LOST_LINK_TOMBSTONES_MAX: usize = 2_048;
/// Most accounts that one query scans for sessions.
pub const ACCOUNTS_SCANNED_MAX: usize = 1_024;

/// Most accounts in one page of an export.
pub const EXPORT_ACCOUNTS_MAX: usize = 64;
/// Most tombstones, stubs or ticket outcomes (each) of an account that is exported without history pieces.
pub const BUNDLE_RECORDS_MAX: usize = 2_048;
/// Largest page of accounts in an export. A longer history is exported in pieces. It is measured by
/// [`crate::migration::bundle::Bundle::size_estimate`].
pub const BUNDLE_BYTES_MAX: usize = 1024 * 1024;

/// Most records of an account that can migrate to another region before cluster version 5.
pub const ACCOUNT_PAYLOAD_RECORDS_MAX: usize = 8_192;
/// Largest history that migrates with its account in one log entry. A longer one migrates in pieces.
pub const ACCOUNT_PAYLOAD_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Largest piece of a migrating account's history. The size is an estimate.
pub const HISTORY_PIECE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Most records in one piece of an exported account's history.
pub const HISTORY_PIECE_RECORDS_MAX: usize = 1_024;
// A piece must fit wherever a payload does. The largest record of an exported piece is a tombstone of 2 KiB.
const _: () = assert!(HISTORY_PIECE_BYTES_MAX < ACCOUNT_PAYLOAD_BYTES_MAX);
const _: () = assert!(HISTORY_PIECE_RECORDS_MAX * 2 * 1024 <= HISTORY_PIECE_BYTES_MAX);
/// A migration is aborted if the destination or the directory shard does not respond within this time.
pub const MOVE_TIMEOUT_MS: u64 = 20_000;
/// After this long, the destination asks the directory shard for the outcome of a staged migration.
pub const MOVE_TAKEOVER_MS: u64 = 5_000;
/// After this long, the destination asks the source about a staged payload, and discards it if the attempt was aborted.
/// It also removes a history piece that no staged payload names.
pub const ACCOUNT_PAYLOAD_KEPT_MS: u64 = HOUR_MS;
/// Most status-list indexes from former home regions per account. They are needed for a day; the oldest are dropped.
pub const FORMER_STATUS_INDEXES_MAX: usize = 512;

/// Default time until the first heartbeat of each side.
pub const HANDOFF_FIRST_HEARTBEAT_MS: u64 = 20_000;
/// Default silence after which a side has stalled a handoff.
pub const HANDOFF_STALL_MS: u64 = 120_000;
/// Default time until a handoff expires.
pub const HANDOFF_TOTAL_MS: u64 = HOUR_MS;
/// Shortest settable time limit of a handoff.
pub const HANDOFF_TIMEOUT_MS_MIN: u64 = 1_000;
/// Longest settable time limit of a handoff.
pub const HANDOFF_TIMEOUT_MS_MAX: u64 = DAY_MS;
/// Retention of an ended handoff.
pub const HANDOFF_KEPT_MS: u64 = DAY_MS;
/// Most chunks of a handoff.
pub const HANDOFF_CHUNKS_MAX: u32 = 65_536;
/// Most references in a handoff's manifest.
pub const HANDOFF_REFERENCES_MAX: usize = 256;
/// Largest total size of the references in a handoff's manifest.
pub const HANDOFF_REFERENCE_BYTES_MAX: usize = 16 * 1024;
/// Longest explanation of a failed handoff.
pub const HANDOFF_FAILURE_BYTES_MAX: usize = 128;
/// Most handoffs whose heartbeats and progress one command records.
pub const HANDOFF_REPORTS_MAX: usize = 256;
// A full account with the largest manifests must still be able to migrate.
const _: () = assert!((COMPANION_LIMIT_MAX as usize + 1) * HANDOFF_REFERENCE_BYTES_MAX < ACCOUNT_PAYLOAD_BYTES_MAX / 2);
// A session whose handoff was removed must not look like a new one that is waiting for its first.
const _: () = assert!(HANDOFF_KEPT_MS >= HANDOFF_TOTAL_MS && QUARANTINE_MS >= HANDOFF_TOTAL_MS);

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

// A stored reply must outlive any moment at which its request could be proposed again, or a late retry would run twice.
// Shard time never runs faster than real time, so the factor of two covers the queue and the retry.
const _: () = assert!(RESULT_TTL_MS >= 2 * PROPOSE_WITHIN_MS_MAX);
// A captured request cannot be replayed. It is accepted at most NONCE_TTL_MS after its nonce was issued, plus
// NONCE_AHEAD_MS_MAX if the issuer's clock was ahead, and proposed at most PROPOSE_WITHIN_MS_MAX later. It was first
// applied no earlier than NONCE_AHEAD_MS_MAX before the time in its nonce, and its reply is stored for RESULT_TTL_MS
// from then. So the stored reply exists whenever the request could be proposed again. (Between proposal and apply,
// shard time advances only through entries that precede it in the log.)
const _: () = assert!(RESULT_TTL_MS > NONCE_TTL_MS + PROPOSE_WITHIN_MS_MAX + 2 * NONCE_AHEAD_MS_MAX);
// A captured OpenTicket cannot revive a removed ticket: it was signed before the ticket ended, so its nonce is stale by
// the time of the removal.
const _: () = assert!(UNSCANNED_TICKET_KEPT_MS > OPEN_NONCE_TTL_MS + 2 * NONCE_AHEAD_MS_MAX);
// A ticket's outcome at the account must outlive the ticket, or a repeated Link could link twice (I6).
const _: () = assert!(OUTCOME_TTL_MS > QR_TICKET_TTL_MS + TICKET_KEPT_MS);
const _: () = assert!(OUTCOME_TTL_MS > CODE_TICKET_TTL_MS + TICKET_KEPT_MS);
// A code notification must survive an election, and is useless once the ticket has expired.
const _: () = assert!(CODE_NOTICE_TTL_MS >= 10_000 && CODE_NOTICE_TTL_MS < CODE_TICKET_TTL_MS);
// Guessing one of 20^8 codes must stay infeasible.
const _: () = assert!(CODE_TRIES_MAX >= 1 && CODE_TRIES_MAX <= 10);
// With daily rotation, a region has the published keys, the active key and one or two passive keys. The rest is
// headroom for early rotations.
const _: () = assert!(REGION_KEYS_MAX >= REGION_KEYS_AHEAD + 4);
const _: () = assert!(REGION_KEY_AHEAD_MS >= REGION_KEY_ROTATION_MS && REGION_KEY_AHEAD_MS_MIN <= REGION_KEY_AHEAD_MS);
// A signer with stale keys may still use a key after rotation, and a gateway with a slow clock may accept its last
// token slightly longer.
const _: () = assert!(REGION_KEY_PASSIVE_MS >= TOKEN_TTL_MS + SIGNER_AGE_MS_MAX + 5 * 60_000);
// A ticket key must outlive every ticket and nonce derived from it.
const _: () = assert!(REGION_KEY_PASSIVE_MS >= CODE_TICKET_TTL_MS + TICKET_KEPT_MS + SIGNER_AGE_MS_MAX);
const _: () = assert!(CODE_TICKET_TTL_MS >= QR_TICKET_TTL_MS && TICKET_KEPT_MS > NONCE_TTL_MS);
// The margin covers a minute of clock skew at gateways, and a token signed while its session was ending.
const _: () = assert!(REVOCATION_TTL_MS >= TOKEN_TTL_MS + FAILSTATIC_MS_MAX + 10 * 60_000);
// A new subscriber must find the latest notice of every suspension, and notices must overlap.
const _: () =
    assert!(REVOCATION_TTL_MS > SUSPENSION_NOTICE_TTL_MS && SUSPENSION_NOTICE_TTL_MS > SUSPENSION_NOTICE_INTERVAL_MS);
// A device must have time for many renewal attempts.
const _: () = assert!(TOKEN_TTL_MS > 20 * TOKEN_RENEW_MS_MAX);
const _: () = assert!(TOKEN_RENEW_MS > TOKEN_RENEW_JITTER_MS);
// A batch of approvals must fit in one entry.
const _: () = assert!(APPROVALS_MAX <= ENTRY_COMMANDS_MAX);
// An entry must be able to hold at least a few approvals with full envelopes.
const _: () = assert!(ENTRY_BYTES_MAX >= 8 * (ENVELOPE_BYTES_MAX + 4096));
// An even number of voters tolerates no more failures than one fewer.
const _: () = assert!(REGIONS_MAX <= POLICIES_MAX);
const _: () = assert!(VOTERS_DEFAULT % 2 == 1 && VOTERS_MAX % 2 == 1 && VOTERS_MAX > VOTERS_DEFAULT);
// A repair must end no more sessions than UnlinkOthers on a full account, so that an entry fits in one feed message.
const _: () = assert!(REMINDERS_MAX <= COMPANION_LIMIT_MAX as usize + 1);
// The same holds for a Tick.
const _: () = assert!(TICK_EXPIRIES_MAX <= COMPANION_LIMIT_MAX as usize + 1);
// Versions and positions appear in JSON, whose parsers may round integers above 2^53.
const _: () = assert!((INCARNATIONS_MAX + 1) * INCARNATION_NUMBERS <= 1 << 53);
// A bundle must fit in one entry along with other commands.
const _: () = assert!(ENTRY_BYTES_MAX >= 2 * BUNDLE_BYTES_MAX);
// So must a migrating account.
const _: () = assert!(ENTRY_BYTES_MAX >= ACCOUNT_PAYLOAD_BYTES_MAX + ACCOUNT_PAYLOAD_BYTES_MAX / 4);
// An election alone must cause neither an abort nor a takeover.
const _: () = assert!(MOVE_TIMEOUT_MS > 2 * MOVE_TAKEOVER_MS && MOVE_TAKEOVER_MS >= SHARD_TIME_STEP_MS_MAX);
// Every live set must fit in a Reconcile list.
const _: () = assert!(VIEW_SESSIONS_MAX > COMPANION_LIMIT_MAX as usize + 1);
// A filtered timer scan must reach further than a single read.
const _: () = assert!(TIMERS_PASSED_MAX >= 4 * TIMERS_SEEN_MAX && TIMERS_SEEN_MAX >= TICK_REMOVALS_MAX);
// One round of Ticks must clear enough removals that they do not hide deadlines from the next scan.
const _: () = assert!(TICKS_AT_ONCE_MAX * TICK_REMOVALS_MAX >= TIMERS_PASSED_MAX);
// The last-seen granularity must not make a session look idle, and the last warning must come in time.
const _: () = assert!(IDLE_WARNINGS_MS[0] > IDLE_WARNINGS_MS[1] && IDLE_WARNINGS_MS[1] > SEEN_GRAIN_MS);
const _: () = assert!(COMPANION_IDLE_MS > PRIMARY_IDLE_MS && PRIMARY_IDLE_MS > 2 * IDLE_WARNINGS_MS[0]);
// A new leader's first step must not consume a whole ref window.
const _: () = assert!(SHARD_TIME_STEP_MS_MAX < REF_WINDOW_MS);

/// Most shards of a region or of the account directory. Shards that no longer own slots count too.
pub const SHARDS_PER_REGION_MAX: u32 = 100;

/// Active nodes per directory shard. With more, the account directory is split.
pub const NODES_PER_DIRECTORY_SHARD: usize = 3;
/// Most records that one step of a slot migration copies or clears.
pub const SLOT_BATCH_RECORDS_MAX: usize = 512;
/// Estimated size at which a slot batch is full. Its last record may be a whole account payload.
pub const SLOT_BATCH_BYTES_MAX: usize = 512 * 1024;
const _: () = assert!(SLOT_BATCH_BYTES_MAX + ACCOUNT_PAYLOAD_BYTES_MAX < ENTRY_BYTES_MAX);
