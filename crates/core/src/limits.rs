//! Every bound of the domain, in one place, with the relations between them checked at compile time.
//!
//! Times are in milliseconds of *shard time* (see [`crate::command::Entry`]) unless a name says otherwise.

/// Longest account id.
pub const ACCOUNT_ID_BYTES_MAX: usize = 64;
/// Longest platform, app version, coarse location.
pub const LABEL_BYTES_MAX: usize = 64;
/// Longest display name of a device; opaque bytes.
pub const DISPLAY_NAME_BYTES_MAX: usize = 128;
/// Largest opaque envelope that an approval carries to the companion.
pub const ENVELOPE_BYTES_MAX: usize = 64 * 1024;

/// Companions of an account unless changed.
pub const COMPANION_LIMIT_DEFAULT: u32 = 4;
/// Smallest settable companion limit.
pub const COMPANION_LIMIT_MIN: u32 = 1;
/// Largest settable companion limit.
pub const COMPANION_LIMIT_MAX: u32 = 64;

/// Life of a QR ticket.
pub const QR_TICKET_TTL_MS: u64 = 160_000;
/// Life of the first ref of a QR ticket.
pub const REF_WINDOW_FIRST_MS: u64 = 60_000;
/// Life of every later ref.
pub const REF_WINDOW_MS: u64 = 20_000;
/// Scanned QR tickets that an account may have open at once.
///
/// Not enforced: a scan is written at the ticket's shard, which does not know the account's other tickets, and a record at
/// the account's home would cost every pairing more than it protects (docs/decisions/0017). Each of them still needs its
/// own signed approval, and the companion limit holds whatever was scanned.
pub const SCANNED_TICKETS_MAX: usize = 4;
/// Life of a CODE ticket.
pub const CODE_TICKET_TTL_MS: u64 = 180_000;
/// So many wrong tries lock a CODE ticket.
pub const CODE_TRIES_MAX: u8 = 5;
/// An account's codes are kept this long after their last change, so that whoever types one late is told why it is refused.
pub const CODES_KEPT_MS: u64 = 2 * CODE_TICKET_TTL_MS;
/// What an account's home could not be told of a code for so long is dropped: codes must not pile up before a home that is
/// down, in front of what has to be told. Home forgets a code by itself, and a companion can open a new one.
pub const CODE_NOTICE_TTL_MS: u64 = 15_000;
/// Tickets whose code is over that an account remembers, so that no late or repeated AttachCode brings one back.
pub const CODES_OVER_MAX: usize = 16;

/// Young sessions may end only themselves for this long (I20).
pub const QUARANTINE_MS: u64 = 24 * HOUR_MS;
/// That a session is there is noted once in this time.
pub const SEEN_GRAIN_MS: u64 = DAY_MS;
/// Once nobody at all was heard of for so long, nobody counts as idle.
pub const SILENCE_MS: u64 = 3 * HOUR_MS;
/// A companion that nobody hears of may be ended after this time.
pub const COMPANION_IDLE_MS: u64 = 45 * DAY_MS;
/// The owner of a phone that nobody hears of is asked for it after this time.
pub const PRIMARY_IDLE_MS: u64 = 30 * DAY_MS;
/// Warnings before that, so long before it, first to last.
pub const IDLE_WARNINGS_MS: [u64; 2] = [7 * DAY_MS, 2 * DAY_MS];
/// Sessions that one Touch names.
pub const SEEN_MAX: usize = 256;
/// Sessions that one Sweep names.
pub const SWEEP_MAX: usize = 64;
/// Results of request ids are kept this long.
pub const RESULT_TTL_MS: u64 = 24 * HOUR_MS;
/// Outcomes of tickets are kept this long at the account.
pub const OUTCOME_TTL_MS: u64 = 90 * DAY_MS;
/// Settled tickets are kept this long, so that both sides can be told again.
pub const TICKET_KEPT_MS: u64 = 24 * HOUR_MS;
/// Tombstones are whole for this long; then a stub is left.
pub const TOMBSTONE_TTL_MS: u64 = 90 * DAY_MS;
/// Life of a token for gateways that follow the revocations.
pub const TOKEN_TTL_MS: u64 = 24 * HOUR_MS;
/// Life of a token for gateways that check a JWT and nothing else.
pub const TOKEN_SHORT_TTL_MS: u64 = 5 * 60_000;
/// A device is asked to renew its token after this long, give or take [`TOKEN_RENEW_JITTER_MS`].
pub const TOKEN_RENEW_MS: u64 = 10 * 60_000;
/// So that devices that were linked at once do not renew at once.
pub const TOKEN_RENEW_JITTER_MS: u64 = 2 * 60_000;
/// No gateway takes a token that is out of time for longer than this after it has last heard from a node.
pub const FAILSTATIC_MS_MAX: u64 = 24 * HOUR_MS;
/// That a session has ended is told to gateways for this long: then no token of it is taken anywhere.
pub const REVOCATION_TTL_MS: u64 = TOKEN_TTL_MS + FAILSTATIC_MS_MAX + HOUR_MS;
/// A look at the ended sessions is over once it has found so many; whole entries, so it may be more by one of them.
pub const REVOCATIONS_SEEN_MAX: usize = 2_048;
/// Sessions of one account that one shard holds as suspended: as many as it can have companions.
pub const SUSPENSIONS_MAX: usize = COMPANION_LIMIT_MAX as usize;
/// No session is suspended for longer; whoever still wants it ended asks again.
pub const SUSPENSION_MS_MAX: u64 = 30 * DAY_MS;
/// Gateways go by what they were told of a suspension for this long.
pub const SUSPENSION_TOLD_FOR_MS: u64 = 36 * HOUR_MS;
/// They are told again this often.
pub const SUSPENSION_TOLD_EVERY_MS: u64 = 24 * HOUR_MS;
/// A session that has ended at home stays suspended for this long, until everybody has heard of its end.
pub const SUSPENSION_LINGERS_MS: u64 = HOUR_MS;
/// A region's key is published for this long before it signs, so that every gateway and every node has it by then.
pub const REGION_KEY_AHEAD_MS: u64 = 48 * HOUR_MS;
/// The same where an operator asks for the next key: longer than any cache of the published keys.
pub const REGION_KEY_AHEAD_MS_MIN: u64 = HOUR_MS;
/// A region's key signs for this long.
pub const REGION_KEY_TURN_MS: u64 = 24 * HOUR_MS;
/// A key that signs no more is kept for this long, until the last of what it has signed is over.
pub const REGION_KEY_PASSIVE_MS: u64 = TOKEN_TTL_MS + HOUR_MS;
/// Whoever signs tokens knows the keys as they were this long ago at most.
pub const SIGNER_AGE_MS_MAX: u64 = HOUR_MS / 2;
/// Keys of one region and one purpose that are ready to take over.
pub const REGION_KEYS_AHEAD: usize = 2;
/// Keys of one region and one purpose; when there are so many, no new one is made until one is gone.
pub const REGION_KEYS_MAX: usize = 16;
/// A sealed key.
pub const SEALED_KEY_BYTES_MAX: usize = 128;
/// A server nonce is good for this long.
pub const NONCE_TTL_MS: u64 = 5 * 60_000;
/// A nonce may be this far ahead of the leader that sees it: after an election the estimate of shard time may be behind
/// that of the leader before, by one step at most.
pub const NONCE_AHEAD_MS_MAX: u64 = SHARD_TIME_STEP_MS_MAX;
/// Membership changes kept for gapless watches.
pub const CHANGES_KEPT: u64 = 1_024;
/// Other changes that an account remembers. They lie in its record, some 100 bytes each.
pub const RECORD_CHANGES_KEPT: usize = 64;

/// Longest time between the arrival of a request and its proposal (`not_after`).
pub const PROPOSE_WITHIN_MS_MAX: u64 = 60_000;
/// One entry advances shard time by no more than this, so no jump can fire a deadline (I18).
pub const SHARD_TIME_STEP_MS_MAX: u64 = 5_000;
/// The leader ticks an otherwise idle shard this often.
pub const TICK_INTERVAL_MS: u64 = 1_000;
/// An approved ticket that its frontend has not linked after this long is taken over by the ticket's shard leader.
pub const SAGA_TAKEOVER_MS: u64 = 1_500;

/// Commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 256;
/// Encoded size of one entry.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Proposals that wait at one shard.
pub const PROPOSALS_QUEUED_MAX: usize = 1_024;
/// Tickets that one Expire names.
pub const EXPIRE_TICKETS_MAX: usize = 128;
/// Expired records that one Tick removes; those that one entry put down together go together, so that it may be more by
/// what one entry puts down.
pub const TICK_REMOVALS_MAX: usize = 512;
/// Ticks that a leader proposes at once, one after the other, while expired records are left.
pub const TICKS_AT_ONCE_MAX: usize = 64;
/// Tombstones and device keys that one Tick erases of one deleted account.
pub const TICK_ERASES_MAX: usize = 128;
/// Effects that one AckEffects names.
pub const ACK_EFFECTS_MAX: usize = 256;

/// Timers one look at the schedule returns.
pub const TIMERS_SEEN_MAX: usize = 512;
/// Timers that [`crate::state::due`] passes over, at most, to find wanted ones behind them.
pub const TIMERS_PASSED_MAX: usize = 16_384;

/// Epochs, versions and session numbers that an account brings along from elsewhere; from there on they can rise for ever.
pub const COUNTER_MAX: u64 = 1 << 62;

/// Sessions in a list that somebody asks to be compared.
pub const VIEW_SESSIONS_MAX: usize = 256;
/// Sessions of one batch of validations, and of one query about many.
pub const SESSIONS_ASKED_MAX: usize = 512;

/// Approvals in one message of many.
pub const APPROVALS_MAX: usize = 128;

/// Nodes of a cluster, those that have left included.
pub const NODES_MAX: usize = 256;
/// Data directories that are remembered because their node's name went on to another one.
pub const FORMER_MAX: usize = 4;
/// Longest name of a node or of its zone.
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// Longest address of a node, `host:port`.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// Replicas of a shard that vote, unless its region's policy says otherwise.
pub const VOTERS_DEFAULT: u8 = 3;
/// Most replicas of a shard that vote.
pub const VOTERS_MAX: u8 = 5;
/// Regions that have a policy of their own.
pub const POLICIES_MAX: usize = 64;
/// Shards that operators have placed by hand.
pub const PLACED_MAX: usize = 256;

/// Numbers of one incarnation of a cluster ([`crate::incarnation`]): log entries of a shard, changes of an account. A thousand
/// entries a second take 34 years.
pub const INCARNATION_NUMBERS: u64 = 1 << 40;
/// Recoveries of a cluster that have lost something.
pub const INCARNATIONS_MAX: u64 = (1 << 12) - 1;
/// Places in the status lists that a recovery leaves out: tokens of sessions that it forgot may name them.
pub const STATUS_PLACES_SKIPPED: u64 = 1 << 20;

/// Ended sessions of which one command reminds a shard.
pub const REMINDERS_MAX: usize = 64;
/// Accounts in which one look searches for sessions.
pub const HOLDERS_SEEN_MAX: usize = 1_024;

/// Accounts in one page of an export.
pub const EXPORT_ACCOUNTS_MAX: usize = 64;
/// Tombstones, and likewise outcomes of tickets, that an account may have to be exported and installed as a whole.
pub const BUNDLE_RECORDS_MAX: usize = 2_048;
/// Largest bundle, by [`crate::bundle::Bundle::weight`]; also what a page of them holds, but for a single one.
pub const BUNDLE_BYTES_MAX: usize = 1024 * 1024;

/// Records that an account may have to go and live in another region.
pub const LUGGAGE_RECORDS_MAX: usize = 8_192;
/// The same in bytes, by an upper estimate. Its changes do not count: as many of the latest go along as there is room for.
pub const LUGGAGE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// An account that leaves takes changes again if its new home, or the directory, has not answered for so long.
pub const MOVE_PATIENCE_MS: u64 = 20_000;
/// After so long a new home asks the directory by itself what became of an account that was brought to it.
pub const MOVE_TAKEOVER_MS: u64 = 5_000;
/// After so long a new home asks the old one whether an account that was brought still comes. It is thrown away only if not.
pub const LUGGAGE_KEPT_MS: u64 = HOUR_MS;
/// Places in status lists of former homes that an account remembers; beyond it the oldest go. One day of moves is in them.
pub const PLACES_LISTED_MAX: usize = 512;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

// A result must outlive every moment at which its request could still be proposed again; otherwise a late retry would
// run twice. Shard time never runs faster than real time, so the factor two covers the queue and the retry itself.
const _: () = assert!(RESULT_TTL_MS >= 2 * PROPOSE_WITHIN_MS_MAX);
// No recorded request runs a second time. A request is admitted only while its nonce is fresh: at the latest NONCE_TTL_MS
// after the nonce was made, NONCE_AHEAD_MS_MAX more if that was by a leader whose clock was ahead, and proposed at most
// PROPOSE_WITHIN_MS_MAX later. It was first decided no earlier than NONCE_AHEAD_MS_MAX before the time in its nonce, and from
// that moment its result is kept for RESULT_TTL_MS. So whenever it could be proposed again, the result is still there and
// answers it. (Between proposal and application shard time moves by entries only, and those stand before it in the log.)
const _: () = assert!(RESULT_TTL_MS > NONCE_TTL_MS + PROPOSE_WITHIN_MS_MAX + 2 * NONCE_AHEAD_MS_MAX);
// A ticket's outcome at the account must outlive the ticket, else a repeated Link could link twice (I6).
const _: () = assert!(OUTCOME_TTL_MS > QR_TICKET_TTL_MS + TICKET_KEPT_MS);
const _: () = assert!(OUTCOME_TTL_MS > CODE_TICKET_TTL_MS + TICKET_KEPT_MS);
// A notice must survive an election, and is of no use once the ticket is over.
const _: () = assert!(CODE_NOTICE_TTL_MS >= 10_000 && CODE_NOTICE_TTL_MS < CODE_TICKET_TTL_MS);
// Guessing must stay hopeless: five tries at 20^8 codes.
const _: () = assert!(CODE_TRIES_MAX >= 1 && CODE_TRIES_MAX <= 10);
// With one key a day, a region has those ahead, the one that signs, and one or two that serve their last tokens; the rest is
// for keys that operators ask for.
const _: () = assert!(REGION_KEYS_MAX >= REGION_KEYS_AHEAD + 4);
const _: () = assert!(REGION_KEY_AHEAD_MS >= REGION_KEY_TURN_MS && REGION_KEY_AHEAD_MS_MIN <= REGION_KEY_AHEAD_MS);
// A key may sign for so long after another has taken over, and its last token may be taken a little longer by whose clock is
// late.
const _: () = assert!(REGION_KEY_PASSIVE_MS >= TOKEN_TTL_MS + SIGNER_AGE_MS_MAX + 5 * 60_000);
// A ticket finds its key for as long as anybody may ask about it, and so does a nonce.
const _: () = assert!(REGION_KEY_PASSIVE_MS >= CODE_TICKET_TTL_MS + TICKET_KEPT_MS + SIGNER_AGE_MS_MAX);
const _: () = assert!(CODE_TICKET_TTL_MS >= QR_TICKET_TTL_MS && TICKET_KEPT_MS > NONCE_TTL_MS);
// Gateways allow a minute between their clock and a node's; the rest is for the last token, signed while its session ended.
const _: () = assert!(REVOCATION_TTL_MS >= TOKEN_TTL_MS + FAILSTATIC_MS_MAX + 10 * 60_000);
// Whoever begins anew finds the latest word on every suspension among what has ended, and nobody is let in between two of them.
const _: () = assert!(REVOCATION_TTL_MS > SUSPENSION_TOLD_FOR_MS && SUSPENSION_TOLD_FOR_MS > SUSPENSION_TOLD_EVERY_MS);
// A device must have time for many tries at renewing.
const _: () = assert!(TOKEN_TTL_MS > 10 * (TOKEN_RENEW_MS + TOKEN_RENEW_JITTER_MS));
const _: () = assert!(TOKEN_RENEW_MS > TOKEN_RENEW_JITTER_MS);
// What comes in one message can be decided in one entry.
const _: () = assert!(APPROVALS_MAX <= ENTRY_COMMANDS_MAX);
// An entry must be able to hold at least a few approvals with full envelopes.
const _: () = assert!(ENTRY_BYTES_MAX >= 8 * (ENVELOPE_BYTES_MAX + 4096));
// A majority of an even number is no better than that of one less.
const _: () = assert!(VOTERS_DEFAULT % 2 == 1 && VOTERS_MAX % 2 == 1 && VOTERS_MAX > VOTERS_DEFAULT);
// No entry ends more sessions than one of UnlinkOthers in full accounts, which gateways are told in one message.
const _: () = assert!(REMINDERS_MAX <= COMPANION_LIMIT_MAX as usize + 1);
// Versions and positions stand in JSON, whose readers may take numbers above 2^53 for their neighbours.
const _: () = assert!((INCARNATIONS_MAX + 1) * INCARNATION_NUMBERS <= 1 << 53);
// A bundle goes into one entry, beside others.
const _: () = assert!(ENTRY_BYTES_MAX >= 2 * BUNDLE_BYTES_MAX);
// So does an account that moves.
const _: () = assert!(ENTRY_BYTES_MAX >= LUGGAGE_BYTES_MAX + LUGGAGE_BYTES_MAX / 4);
// Nobody gives up, and nobody takes over, because of an election.
const _: () = assert!(MOVE_PATIENCE_MS > 2 * MOVE_TAKEOVER_MS && MOVE_TAKEOVER_MS >= SHARD_TIME_STEP_MS_MAX);
// Whatever is live fits into a list.
const _: () = assert!(VIEW_SESSIONS_MAX > COMPANION_LIMIT_MAX as usize + 1);
// Passing over what is not wanted must reach further than one look.
const _: () = assert!(TIMERS_PASSED_MAX >= 4 * TIMERS_SEEN_MAX && TIMERS_SEEN_MAX >= TICK_REMOVALS_MAX);
// What is due to be removed goes in one round, and does not stand in front of deadlines in the next look.
const _: () = assert!(TICKS_AT_ONCE_MAX * TICK_REMOVALS_MAX >= TIMERS_PASSED_MAX);
// What a session is noted as must not make it look idle, and the last warning must come in time.
const _: () = assert!(IDLE_WARNINGS_MS[0] > IDLE_WARNINGS_MS[1] && IDLE_WARNINGS_MS[1] > SEEN_GRAIN_MS);
const _: () = assert!(COMPANION_IDLE_MS > PRIMARY_IDLE_MS && PRIMARY_IDLE_MS > 2 * IDLE_WARNINGS_MS[0]);
// The first jump of a new leader must not be able to eat a whole ref window.
const _: () = assert!(SHARD_TIME_STEP_MS_MAX < REF_WINDOW_MS);

/// Shards of one region, those included that have no slots any more.
pub const SHARDS_PER_REGION_MAX: u32 = 100;
/// Records that one step of a transfer brings or clears.
pub const PARCEL_RECORDS_MAX: usize = 512;
/// A parcel is full at this weight, in bytes. Its last record may be luggage.
pub const PARCEL_BYTES_MAX: usize = 512 * 1024;
const _: () = assert!(PARCEL_BYTES_MAX + LUGGAGE_BYTES_MAX < ENTRY_BYTES_MAX);
