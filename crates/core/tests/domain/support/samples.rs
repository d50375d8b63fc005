//! Sample records, produced by a real shard.

use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::ExportPage;
use kindred_core::model::SetChange;
use kindred_core::outcome::IdempotencyRecord;
use kindred_core::state::AccountPayload;

use super::*;

/// Ann with a primary, a laptop and an unlinked tablet, and an open ticket, all created at one instant.
pub struct Samples {
    pub shard: Shard,
    pub account: Account,
    pub laptop: Session,
    pub tablet: Tombstone,
    pub ticket: Ticket,
}

impl Samples {
    pub fn new() -> Self {
        Self::at(HOUR_MS)
    }

    pub fn at(time_ms: u64) -> Self {
        let mut shard = Shard::default();
        shard.skip_checks();
        shard.sleep(time_ms);
        let (id, primary) = shard.registered(1);
        let [laptop, tablet] = [2, 3].map(|n| shard.linked(&id, &primary, n));
        let unlink = unlink(&id, tablet.id);
        let tablet = ended(&shard.submit(shard.principal(&id, &primary), unlink));
        shard.run(open(4, 1)).unwrap();
        Self { account: shard.account(&id), ticket: shard.ticket(&ticket_id(4, 1)), shard, laptop, tablet }
    }

    pub fn page(&self) -> ExportPage {
        let Answer::Export(page) = self.shard.query(&Query::Export(None, None)) else {
            panic!("expected an export page")
        };
        *page
    }

    pub fn bundle(&self) -> Bundle {
        self.page().bundles.remove(0)
    }

    pub fn payload(&self, records: Vec<(Key, Record)>) -> AccountPayload {
        let account = self.account.id.clone();
        let time_ms = self.shard.now();
        AccountPayload {
            account,
            from: OTHER_REGION,
            shard: None,
            home_epoch: 2,
            time_ms,
            idle_ms: 0,
            records,
            pieces: None,
        }
    }

    /// The change that produced `version`: 3 linked the tablet and 4 ended it.
    pub fn change(&self, version: u64) -> SetChange {
        match &self.shard.memory.records[&Key::Change(self.account.id.clone(), version)] {
            Record::Change(change) => change.clone(),
            other => panic!("{other:?}"),
        }
    }

    pub fn scan(&self) -> Scan {
        Scan { scanned_at_ms: self.shard.now(), ..scan(&self.account, &self.laptop) }
    }

    pub fn approved(&self, envelope: Vec<u8>) -> Ticket {
        let scan = self.scan();
        let approval = approval(&self.account, &self.laptop, &self.ticket.id, 4);
        let state = TicketState::Approved {
            scan,
            approval,
            envelope,
            approved_at_ms: self.shard.now(),
            approved_by: request(2),
        };
        Ticket { state, ..self.ticket.clone() }
    }
}

pub fn stored_reply(reply: Reply) -> Record {
    Record::Reply(IdempotencyRecord { command_hash: sha256(&[]), log_index: 1, shard: Some(ShardId(100)), reply })
}

pub fn stub(seq: u64) -> Stub {
    Stub { session: SessionId(request(seq).0), seq, reason: EndReason::SelfLogout, log_index: 1, status_index: 0 }
}
