//! Account lookup: the live sessions, recent pairings, the reason for each sign-out, and the timeline.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use http::{StatusCode, Uri};
use kindred_client::Error;
use kindred_core::id::{AccountId, SessionId, hex};
use kindred_reports::records::{
    EXPIRY_ACTOR, RECOVERY_ACTOR, describe_account_recovery, describe_moves, describe_suspension, expiry, lifetime,
    role,
};
use kindred_reports::sessions::{SESSION_START_BYTES, id_start, known_sessions};
use kindred_reports::timeline::{Entry, Timeline, TimelineError, describe_audit_event};
use kindred_wire::caller::ReasonedActor;
use kindred_wire::convert::{SESSION_EXPIRED, raw, tombstone_advice, tombstone_reason_name};
use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{self as pb, EndReason, record_change, tombstone};
use kindred_wire::reason::Reason;

use super::{account_search, pairings, refuse};
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Empty, Facts, Field, Lookup, Notice};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, or, sentence};

/// Device names by session id.
type Names = BTreeMap<Vec<u8>, String>;

pub(super) fn href(account: &AccountId) -> String {
    Query::default().with("id", &account.to_string()).href("/account")
}

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::new("Account lookup", &uri);
    let query = Query::of(&uri);
    let [id, session] = ["id", "session"].map(|name| query.get(name).unwrap_or_default().to_owned());
    let fields = vec![
        Field { name: "id", label: "Account id or name, or a part of one", value: id.clone(), is_required: true },
        Field { name: "session", label: "Session id (optional)", value: session.clone(), is_required: false },
    ];
    page.push(Lookup { action: "/account", fields });
    if id.is_empty() {
        let text = "Find out which devices an account has, and why each one that is gone was signed out. Enter an id \
            as text, or as hex after 0x. Add a session id, or its start, to explain one sign-out. A sign-out that is \
            older than the timeline, or of a deleted account, needs the whole session id.";
        page.push(Empty { text, command: "" });
        return page;
    }
    let Some(account) = AccountId::parse(&id) else {
        return refuse(page, StatusCode::BAD_REQUEST, "This is not an account id", "An account id has 1 to 64 bytes.");
    };
    let start = match id_start(&session) {
        None if !session.trim().is_empty() => {
            let help = "Enter its 32 hex digits, or the first 8.";
            return refuse(page, StatusCode::BAD_REQUEST, "This is not a session id", help);
        }
        start => start,
    };
    let mut page = with_account(page, &nodes, &account, start).await;
    if page.status == StatusCode::NOT_FOUND {
        page.push(account_search::section(&nodes, &id, query.get("after").and_then(AccountId::parse)).await);
    }
    page
}

/// `session` is an id or its start.
async fn with_account(mut page: Page, nodes: &Nodes, account: &AccountId, session: Option<Vec<u8>>) -> Page {
    let (found, listed, timeline, recent) = tokio::join!(
        nodes.read(|client| async move { client.account(account, "").await }),
        nodes.read(|client| async move { client.sessions(account, "").await }),
        read_timeline(nodes, account),
        nodes.read(|client| async move { client.pairings(account).await }),
    );
    let names = names(listed.as_ref().ok(), timeline.as_ref().ok());
    if let Some(start) = session {
        let known: Vec<_> = names.keys().filter(|id| id.starts_with(&start)).collect();
        match SessionId::from_slice(if let [only] = known[..] { only } else { &start }) {
            Some(id) => page.push(why_section(read_why(nodes, account, id).await, &names)),
            None => {
                let help = "None of the sessions below has such an id, or several have. Enter all 32 hex digits.";
                page.push(Notice::new(Tone::Warning, "This start does not identify a session", help));
            }
        }
    }
    match found {
        Ok(found) => page.push(summary(account, &found)),
        Err(error) if error.reason() == Some(Reason::AccountNotFound) => {
            let help = "No account has exactly this id. It may have been deleted, or it may be one of those below.";
            page.status = StatusCode::NOT_FOUND;
            page.push(Notice::new(Tone::Warning, "No such account", help));
            return page;
        }
        Err(error) => page.push(Notice::failed("the account", &error)),
    }
    let section = Section::new("Linked devices");
    page.push(match &listed {
        Ok(listed) => section.with(sessions(listed, &names)),
        Err(error) => section.with(Notice::failed("the sessions", error)),
    });
    page.push(pairings::section(&recent));
    match &timeline {
        Ok(timeline) => push_history(&mut page, timeline, &names),
        Err(TimelineError::Rpc(error)) => page.push(Notice::failed("the timeline", error)),
        Err(error) => {
            page.push(Notice::new(Tone::Bad, "The timeline cannot be verified", &sentence(&error.to_string())));
        }
    }
    page
}

/// A broken digest chain is an answer: asking another node instead would hide it.
async fn read_timeline(nodes: &Nodes, account: &AccountId) -> Result<Timeline, TimelineError> {
    let answer = nodes.read(|client| async move {
        match Timeline::read(&client, account).await {
            Err(TimelineError::Rpc(error)) => Err(error),
            answer => Ok(answer),
        }
    });
    answer.await?
}

async fn read_why(nodes: &Nodes, account: &AccountId, id: SessionId) -> Result<pb::WhySignedOutReply, Error> {
    nodes.read(|client| async move { client.why(account, Which::Session(raw(id.as_bytes())), "").await }).await
}

fn names(listed: Option<&pb::ListSessionsReply>, timeline: Option<&Timeline>) -> Names {
    let records = known_sessions(listed, timeline);
    records.filter_map(|record| Some((record.session.to_vec(), device_name(record.device.as_ref()?)))).collect()
}

fn device_name(device: &pb::Device) -> String {
    or(&String::from_utf8_lossy(&device.display_name), "unnamed device").to_owned()
}

pub(super) fn device(device: Option<&pb::Device>) -> Cell {
    match device {
        Some(device) => Cell::name(device_name(device)).note(format!("{} {}", device.platform, device.app_version)),
        None => Cell::text(""),
    }
}

/// A session by its device's name and the start of its id, which tells devices of the same name apart.
fn session_cell(id: &[u8], names: &Names) -> Cell {
    match names.get(id) {
        Some(name) => Cell::text(name).note(format!("{}…", hex(id.get(..SESSION_START_BYTES).unwrap_or(id)))),
        None => Cell::id(id),
    }
}

fn operator_cell(name: &str) -> Cell {
    match ReasonedActor::parse(name) {
        Some(ReasonedActor { kind, name, reason, .. }) => {
            Cell::text(format!("{name} ({reason})")).note(if kind == "backend" { "a backend" } else { "an operator" })
        }
        None if name == RECOVERY_ACTOR => Cell::text("the new device"),
        None => Cell::text(or(name, "unnamed")).note("an operator"),
    }
}

fn linked_by(record: &pb::SessionRecord, names: &Names) -> Cell {
    if record.joined {
        Cell::text("a login").note("no device approved")
    } else {
        session_cell(&record.linked_by, names)
    }
}

fn ended_by(tombstone: &pb::Tombstone, names: &Names) -> Cell {
    match &tombstone.actor {
        _ if tombstone.expired => Cell::text(EXPIRY_ACTOR),
        Some(tombstone::Actor::ActorSession(id)) => session_cell(id, names),
        Some(tombstone::Actor::ActorOperator(name)) => operator_cell(name),
        None => Cell::text("no longer retained"),
    }
}

/// Why a session ended, in plain words.
pub(super) fn explain(reason: &str) -> &'static str {
    match EndReason::from_str_name(reason).unwrap_or_default() {
        EndReason::UserUnlinkedFromPrimary => "Unlinked from the primary device",
        EndReason::UserUnlinkedFromSibling => "Unlinked from another linked device",
        EndReason::SelfLogout => "Signed itself out",
        EndReason::LogoutOthers => "All other devices were signed out at once",
        EndReason::ReplacedByLink => "The owner linked another device in its place",
        EndReason::PrimaryReplaced => "The account got a new primary device",
        EndReason::CompanionIdle => "Unused for 45 days, after two warnings",
        EndReason::AdminRevoked => "An operator or the app's backend ended the session",
        EndReason::AccountDeleted => "The account was deleted",
        EndReason::CredentialCompromised => "It or its approver was reported as compromised",
        EndReason::Unspecified if reason == SESSION_EXPIRED => "It was signed in for a limited time, which ran out",
        EndReason::Unspecified => "A reason that this release does not know",
    }
}

fn reason_cell(reason: &str) -> Cell {
    Cell::name(explain(reason)).note(reason)
}

fn why_section(why: Result<pb::WhySignedOutReply, Error>, names: &Names) -> Section {
    let section = Section::new("Session");
    let reply = match why {
        Ok(reply) => reply,
        Err(error) if matches!(error.reason(), Some(Reason::SessionUnknown | Reason::AccountNotFound)) => {
            let text = "The account never had this session. This is not a sign-out.";
            return section.with(Notice::new(Tone::Neutral, "No such session", text));
        }
        Err(error) => return section.with(Notice::failed("the session", &error)),
    };
    let advice = format!("Advice for the user: {}.", reply.advice);
    match reply.answer {
        Some(Answer::Ended(ended)) => {
            let facts = Facts::default()
                .with("Device", device(ended.session.as_ref().and_then(|record| record.device.as_ref())))
                .with("Signed out", Cell::time(ended.wall_ms))
                .with("By", ended_by(&ended, names))
                .with("Reason", Cell::code(tombstone_reason_name(&ended)))
                .with("Command", Cell::id(&ended.command).note(format!("log index {}", ended.log_index)));
            let notice = Notice::new(Tone::Neutral, explain(tombstone_reason_name(&ended)), &advice);
            section.badge(Tone::Bad, "signed out").with(notice).with(facts)
        }
        Some(Answer::Active(_)) => {
            section.badge(Tone::Good, "live").with(Notice::new(Tone::Good, "This session has not ended", &advice))
        }
        Some(Answer::Suspended(suspension)) => {
            let notice = Notice::new(Tone::Warning, &sentence(&describe_suspension(&suspension)), &advice);
            section.badge(Tone::Warning, "suspended").with(notice)
        }
        None => section.with(Notice::new(Tone::Bad, "The reply is empty", "The node may run a different release.")),
    }
}

fn summary(account: &AccountId, reply: &GetAccountReply) -> Section {
    let mut section = Section::new(&format!("Account {account}"));
    if reply.locked {
        section = section.badge(Tone::Warning, &format!("locked for {}", duration(reply.locked_for_ms)));
    }
    if let Some(recovery) = &reply.recovery {
        section = section.with(Notice::new(
            Tone::Warning,
            "Recovery pending",
            &sentence(&describe_account_recovery(recovery)),
        ));
    }
    for suspension in &reply.suspensions {
        section = section.with(Notice::new(Tone::Warning, "Suspension", &sentence(&describe_suspension(suspension))));
    }
    let mut facts = Facts::default();
    if !reply.account_name.is_empty() {
        facts = facts.with("Name", Cell::text(&reply.account_name));
    }
    section.with(
        facts
            .with("Home region", Cell::text(&reply.home_region))
            .with("Companions", Cell::text(format!("{} of {}", reply.companions, reply.companion_limit)))
            .with("Set version", Cell::number(reply.set_version).note(format!("auth epoch {}", reply.auth_epoch)))
            .with("Moves", Cell::text(describe_moves(reply))),
    )
}

fn sessions(listed: &pb::ListSessionsReply, names: &Names) -> Table {
    let row = |record: &pb::SessionRecord| {
        let flags = [(record.pinned, "pinned"), (record.idle_warnings > 0, "idle")];
        let flags: Vec<_> = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag).collect();
        [
            device(record.device.as_ref()),
            Cell::badge(Tone::Neutral, role(record)).note(flags.join(", ")),
            Cell::time(record.linked_wall_ms).note(expiry(record).map(|at| format!("until {at}")).unwrap_or_default()),
            linked_by(record, names),
            Cell::time(record.seen_wall_ms),
            Cell::id(&record.session),
        ]
    };
    let labels = ["Device", "Role", "Linked", "Approved by", "Seen (to a day)", "Session"];
    Table::new("Linked devices", labels, listed.sessions.iter().map(row)).or_empty("The account has no live session.")
}

fn push_history(page: &mut Page, timeline: &Timeline, names: &Names) {
    let sign_out = |ended: &pb::Tombstone| {
        let record = ended.session.clone().unwrap_or_default();
        [
            device(record.device.as_ref()),
            reason_cell(tombstone_reason_name(ended)),
            ended_by(ended, names),
            Cell::time(ended.wall_ms),
            Cell::text(sentence(tombstone_advice(ended))).note(format!("session {}", hex(&record.session))),
        ]
    };
    let sign_outs = timeline.changes.iter().rev().flat_map(|change| &change.ended).map(sign_out);
    let table = Table::new("Sign-outs", ["Device", "Why", "By", "When", "Advice for the user"], sign_outs);
    let (empty, since) = match timeline.is_complete {
        true => ("No device of this account has ever been signed out.", "the account's creation"),
        false => ("No device was signed out in the retained changes.", "the oldest retained change"),
    };
    page.push(Section::new("Sign-outs").with(table.or_empty(empty)));

    let rows = timeline.entries().into_iter().rev().map(|entry| timeline_row(entry, names));
    let table = Table::new("Timeline", ["Time", "Event", "Device", "By", ">Set version"], rows);
    let hint = format!("Newest first. The digest chain is verified from {since} to set version {}.", timeline.end.0);
    page.push(Section::new("Timeline").hint(&hint).with(table));
}

fn timeline_row(entry: Entry<'_>, names: &Names) -> [Cell; 5] {
    let (wall_ms, event, session, by, version) = match entry {
        Entry::Added(change, record) => {
            let limit = lifetime(record.lifetime_ms).map(|text| format!("for {text}, ")).unwrap_or_default();
            let terms = format!("{limit}under policy v{}", record.policy_version);
            let event = match record.role() == pb::Role::Primary {
                _ if record.joined => Cell::badge(Tone::Good, "joined").note(terms),
                true => Cell::badge(Tone::Good, "became primary"),
                false => Cell::badge(Tone::Good, "linked").note(terms),
            };
            let by = linked_by(record, names);
            (change.wall_ms, event, record.session.clone(), by, Some(change.version))
        }
        Entry::Ended(change, ended) => {
            let event = Cell::badge(Tone::Bad, "signed out").note(explain(tombstone_reason_name(ended)));
            let session = ended.session.clone().unwrap_or_default().session;
            (change.wall_ms, event, session, ended_by(ended, names), Some(change.version))
        }
        Entry::Audit(change) => {
            let by = match &change.actor {
                Some(record_change::Actor::ActorSession(id)) => session_cell(id, names),
                Some(record_change::Actor::ActorOperator(name)) => operator_cell(name),
                None => Cell::text(""),
            };
            (change.wall_ms, Cell::badge(Tone::Neutral, describe_audit_event(change)), change.session.clone(), by, None)
        }
        Entry::Moved(moved) => {
            let event = Cell::badge(Tone::Neutral, format!("moved from {}", moved.from_region));
            (moved.wall_ms, event, raw(&[]), operator_cell(&moved.operator), Some(moved.set_version))
        }
    };
    let version = version.map_or_else(|| Cell::text(""), Cell::number);
    [Cell::time(wall_ms), event, session_cell(&session, names), by, version]
}
