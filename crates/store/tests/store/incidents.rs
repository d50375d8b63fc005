//! The formats of cluster version 4 for updates to incidents and for announced faults.

use kindred_core::account::event_log::WebhookProgress;
use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::id::RequestId;
use kindred_core::linking::LinkingStep;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;

use crate::support::{Golden, check_entry, check_record, entry_of};

fn update() -> RegistryStep {
    RegistryStep::Linking(LinkingStep::UpdateIncident { request: RequestId([2; 16]), id: 1, message: "better".into() })
}

pub fn commands() -> Vec<Command> {
    let progress = WebhookProgress { faults: vec![8, 1], ..WebhookProgress::default() };
    vec![Command::Registry(update()), Command::SaveWebhook { name: "pager".into(), progress }]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let request = RequestId([1; 16]);
    let open = LinkingStep::OpenIncident { request, region: None, message: "slow".into(), tickets_per_second: 5 };
    let opened = Registry::default().after(&RegistryStep::Linking(open)).unwrap();
    let record = Record::Registry(opened.after(&update()).unwrap());
    let mut golden = Golden::default();
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add("record", &codec::encode_record(&record));
    check_record(&Key::Registry, record);
    commands().into_iter().map(entry_of).for_each(check_entry);
    golden.check(include_str!("golden_incidents.txt"));
}
