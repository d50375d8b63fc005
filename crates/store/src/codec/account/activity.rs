//! Session activity: last-seen updates, connections and idle sweeps.

use kindred_core::id::{AccountId, SessionId};
use kindred_core::model::Connection;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::outcome::{Outcome, SweepResult};

use crate::codec::Malformed;
use crate::codec::convert::{UNIT, account, id, raw, raw_account, required};
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::command::Command as Arm;

/// Encodes a Touch, Sweep or Connect command. Returns `None` for any other.
pub(crate) fn activity_to_proto(command: &Command) -> Option<Arm> {
    match command {
        Command::Touch { seen } => Some(Arm::Touch(sessions_to_proto(seen))),
        Command::Sweep { sessions } => Some(Arm::Sweep(sessions_to_proto(sessions))),
        Command::Connect { account, session, gateway, continues } => Some(Arm::Connect(pb::Connect {
            account: raw_account(account),
            session: raw(session),
            gateway: gateway.clone(),
            continues: *continues,
        })),
        _ => None,
    }
}

pub(crate) fn connect_from_proto(message: pb::Connect) -> Result<Command, Malformed> {
    let pb::Connect { account: of, session, gateway, continues } = message;
    Ok(Command::Connect { account: account(&of)?, session: id(&session)?, gateway, continues })
}

pub(crate) fn session_to_proto((of, session): &(AccountId, SessionId)) -> pb::SessionOfAccount {
    pb::SessionOfAccount { account: raw_account(of), session: raw(session) }
}

fn sessions_to_proto(sessions: &[(AccountId, SessionId)]) -> pb::NamedSessions {
    pb::NamedSessions { sessions: sessions.iter().map(session_to_proto).collect() }
}

pub(crate) fn sessions_from_proto(all: &[pb::SessionOfAccount]) -> Result<Vec<(AccountId, SessionId)>, Malformed> {
    all.iter().map(|one| Ok((account(&one.account)?, id(&one.session)?))).collect()
}

impl From<&Connection> for pb::Connection {
    fn from(connection: &Connection) -> Self {
        let Connection { number, continues, gateway, since_wall_ms } = connection.clone();
        Self { number, gateway, since_wall_ms, continues }
    }
}

impl From<pb::Connection> for Connection {
    fn from(connection: pb::Connection) -> Self {
        let pb::Connection { number, gateway, since_wall_ms, continues } = connection;
        Self { number, continues, gateway, since_wall_ms }
    }
}

pub(crate) fn sweep_to_proto(swept: &[SweepResult]) -> pb::Swept {
    use pb::swept_session::What;
    let one = |swept: &SweepResult| {
        let what = match swept {
            SweepResult::Nothing => What::Nothing(UNIT),
            SweepResult::Warned { ends_in_ms } => What::WarnedEndsInMs(*ends_in_ms),
            SweepResult::Ended(tombstone) => What::Ended(tombstone.as_ref().into()),
        };
        pb::SweptSession { what: Some(what) }
    };
    pb::Swept { sessions: swept.iter().map(one).collect() }
}

pub(crate) fn sweep_from_proto(swept: pb::Swept) -> Result<Outcome, Malformed> {
    use pb::swept_session::What;
    let one = |swept: pb::SweptSession| {
        Ok(match required(swept.what, "variant of a swept session")? {
            What::Nothing(_) => SweepResult::Nothing,
            What::WarnedEndsInMs(ends_in_ms) => SweepResult::Warned { ends_in_ms },
            What::Ended(tombstone) => SweepResult::Ended(Box::new(tombstone.try_into()?)),
        })
    };
    Ok(Outcome::Swept(swept.sessions.into_iter().map(one).collect::<Result<_, _>>()?))
}
