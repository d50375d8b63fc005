//! Records an account watch. The wait for each event is one operation in the history.

use kindred_check::{Answer, Operation, Outcome, Recorder, WatchEvent};
use kindred_client::watch::AccountWatch;
use kindred_client::{Client, Error};
use kindred_core::id::AccountId;
use kindred_wire::pb::session::v1::watch_account_reply::Event;

use crate::record::{self, member};
use crate::refusal;

pub struct Watcher<'a> {
    recorder: &'a Recorder,
    actor: &'a str,
    account: &'a AccountId,
    watch: AccountWatch,
    version: u64,
}

impl<'a> Watcher<'a> {
    pub fn new(
        recorder: &'a Recorder,
        actor: &'a str,
        account: &'a AccountId,
        (client, from_version): (&Client, u64),
    ) -> Self {
        let watch = client.watch_account(account, from_version, "");
        Self { recorder, actor, account, watch, version: from_version }
    }

    /// The last version received, from which another watch can resume.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Waits for the next event. Returns a description of the gap if a change skips a version.
    pub async fn next(&mut self) -> Result<Option<String>, Error> {
        let op = Operation::Watch { account: self.account.to_string(), from: self.version };
        let pending = self.recorder.call(self.actor, op);
        let received = loop {
            match self.watch.next().await {
                // Link requests do not concern the session set.
                Ok(Event::LinkRequested(_) | Event::LinkRequestOver(_)) => {}
                Ok(event) => break watch_event(event),
                Err(error) => {
                    let outcome = refusal(&error).map_or(Outcome::Unknown, Outcome::Refused);
                    self.recorder.done(pending, outcome);
                    return Err(error);
                }
            }
        };
        let Some(received) = received else {
            self.recorder.unknown(pending);
            return Ok(None);
        };
        let before = std::mem::replace(&mut self.version, received.set_version());
        let gap = match &received {
            WatchEvent::Change { set_version, .. } if *set_version != before + 1 => {
                Some(format!("{}: received version {set_version} after version {before}", self.actor))
            }
            _ => None,
        };
        let set_version = Some(received.set_version());
        self.recorder.ok(pending, Answer { set_version, told: vec![received], ..Answer::default() });
        Ok(gap)
    }
}

/// Converts an event. Returns `None` for one that does not concern the session set.
pub fn watch_event(event: Event) -> Option<WatchEvent> {
    Some(match event {
        Event::Snapshot(snapshot) => {
            let sessions = snapshot.sessions.iter().map(member).collect();
            WatchEvent::Snapshot { set_version: snapshot.set_version, sessions }
        }
        Event::Change(change) => WatchEvent::Change {
            set_version: change.version,
            added: change.added.iter().map(member).collect(),
            ended: change.ended.iter().map(record::tombstone).collect(),
        },
        Event::Heartbeat(beat) => WatchEvent::Same { set_version: beat.set_version },
        Event::Records(records) => WatchEvent::Same { set_version: records.set_version },
        Event::Deleted(deleted) => WatchEvent::Deleted { set_version: deleted.set_version },
        Event::LinkRequested(_) | Event::LinkRequestOver(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use kindred_check::SetMember;
    use kindred_wire::pb::session::v1 as session;

    use super::*;

    #[test]
    fn changes_and_heartbeats_are_converted() {
        let record = |id: u8, seq| session::SessionRecord { session: vec![id].into(), seq, ..Default::default() };
        let ended = session::Tombstone { session: Some(record(2, 2)), ..Default::default() };
        let change =
            session::SetChange { version: 4, added: vec![record(3, 3)], ended: vec![ended], ..Default::default() };
        let Some(WatchEvent::Change { set_version: 4, added, ended }) = watch_event(Event::Change(change)) else {
            panic!("expected a change to version 4")
        };
        assert_eq!(added, [SetMember { id: "03".into(), seq: Some(3) }]);
        assert_eq!(ended[0].session, "02");
        let beat = session::Heartbeat { set_version: 4, ..Default::default() };
        assert_eq!(watch_event(Event::Heartbeat(beat)), Some(WatchEvent::Same { set_version: 4 }));
    }
}
