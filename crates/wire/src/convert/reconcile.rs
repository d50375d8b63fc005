//! Converts `Reconcile` requests and replies to and from protobuf.

use std::collections::BTreeSet;

use kindred_core::limits::VIEW_SESSIONS_MAX;
use kindred_core::model::Account;
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, UnexpectedSession, Verdict};
use kindred_core::state_machine::query::Comparison;

use crate::convert::{self, Decoded, Invalid, digest, raw, session_id};
use crate::pb::session::v1 as pb;
use crate::pb::session::v1::reconcile_request::View;

/// Decodes a client's view of its session set. A list with duplicates or too many sessions is invalid.
pub fn decode_client_view(set_version: u64, view: Option<View>) -> Decoded<ClientView> {
    let set = match view.ok_or(Invalid("view"))? {
        View::SetDigest(bytes) => Set::Digest(digest(&bytes, "set_digest")?),
        View::Sessions(list) if list.sessions.len() > VIEW_SESSIONS_MAX => return Err(Invalid("sessions")),
        View::Sessions(list) => {
            let entries = list.sessions.iter().map(|s| Ok((session_id(&s.session, "sessions.session")?, s.seq)));
            let sessions = entries.collect::<Decoded<Vec<_>>>()?;
            let unique: BTreeSet<_> = sessions.iter().map(|(id, _)| *id).collect();
            if unique.len() != sessions.len() {
                return Err(Invalid("sessions.session"));
            }
            Set::Sessions(sessions)
        }
    };
    Ok(ClientView { set_version, set })
}

/// Encodes a client's digest or session list. The request carries the set version separately.
pub fn client_view(view: &ClientView) -> View {
    match &view.set {
        Set::Digest(digest) => View::SetDigest(raw(digest.as_bytes())),
        Set::Sessions(sessions) => {
            let entries = sessions.iter().map(|(id, seq)| pb::ViewedSession { session: raw(id.as_bytes()), seq: *seq });
            View::Sessions(pb::SessionList { sessions: entries.collect() })
        }
    }
}

/// Encodes the result of a comparison. A client that is behind gets a snapshot if there are no changes to send.
pub fn reconcile_reply(comparison: &Comparison) -> pb::ReconcileReply {
    use pb::reconcile_reply::Result as Pb;
    let account = &comparison.account;
    let result = match &comparison.verdict {
        Verdict::InSync => Pb::InSync(pb::InSync {}),
        Verdict::Behind { changes, ended, stubs } => Pb::Behind(pb::Behind {
            changes: changes.iter().map(convert::change).collect(),
            snapshot: changes.is_empty().then(|| snapshot(account)),
            ended: ended.iter().map(convert::tombstone).chain(stubs.iter().map(convert::stub)).collect(),
        }),
        Verdict::Diverged(differences) => Pb::Diverged(diverged(account, differences)),
    };
    pb::ReconcileReply {
        result: Some(result),
        set_version: account.set_version,
        set_digest: raw(account.set_digest.as_bytes()),
    }
}

fn diverged(account: &Account, differences: &Differences) -> pb::Diverged {
    let missing = account.live_sessions().filter(|s| differences.missing.contains(&s.id));
    pb::Diverged {
        unexpected: differences.unexpected.iter().map(unexpected).collect(),
        missing: missing.map(convert::session).collect(),
        digest: differences
            .digest
            .map(|(set_version, digest)| pb::DigestMismatch { set_version, set_digest: raw(digest.as_bytes()) }),
        snapshot: Some(snapshot(account)),
    }
}

fn unexpected(unexpected: &UnexpectedSession) -> pb::UnexpectedSession {
    use pb::unexpected_session::Standing as Pb;
    let standing = match &unexpected.state {
        StoredState::Ended(tombstone) => Pb::Ended(convert::tombstone(tombstone)),
        StoredState::EndedBefore(stub) => Pb::Ended(convert::stub(stub)),
        StoredState::OtherSeq(seq) => Pb::OtherSeq(*seq),
        StoredState::Unknown => Pb::Unknown(pb::UnknownSession {}),
    };
    pb::UnexpectedSession { session: raw(unexpected.session.as_bytes()), seq: unexpected.seq, standing: Some(standing) }
}

/// Encodes an account's live sessions, with the set's version and digest.
pub fn snapshot(account: &Account) -> pb::Snapshot {
    pb::Snapshot {
        sessions: account.live_sessions().map(convert::session).collect(),
        set_version: account.set_version,
        set_digest: raw(account.set_digest.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kindred_core::id::{Digest, SessionId};

    #[test]
    fn view_round_trips_and_errors_name_the_field() {
        let list = |n: u16| (0..n).map(|n| (SessionId([n.to_be_bytes()[1]; 16]), 7)).collect::<Vec<_>>();
        for set in [Set::Digest(Digest([3; 32])), Set::Sessions(list(256)), Set::Sessions(vec![])] {
            let view = ClientView { set_version: 9, set };
            assert_eq!(decode_client_view(9, Some(client_view(&view))), Ok(view));
        }
        let invalid = ClientView { set_version: 9, set: Set::Sessions(list(257)) };
        assert_eq!(decode_client_view(9, Some(client_view(&invalid))), Err(Invalid("sessions")));
        let invalid = ClientView { set_version: 9, set: Set::Sessions([list(2), list(1)].concat()) };
        assert_eq!(decode_client_view(9, Some(client_view(&invalid))), Err(Invalid("sessions.session")));
        assert_eq!(decode_client_view(9, Some(View::SetDigest(raw(&[0; 31])))), Err(Invalid("set_digest")));
        assert_eq!(decode_client_view(9, None), Err(Invalid("view")));
    }
}
