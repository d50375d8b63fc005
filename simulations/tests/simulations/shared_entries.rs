//! Counts the log entries of pairings in a region with several shards.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::cluster::settings::{IN_LOG, UNSCANNED_TICKETS};
use kindred_core::state_machine::command::{Command, Invocation};
use kindred_simulations::world::applied::Applied;
use kindred_simulations::world::{Network, Setup};
use kindred_store::codec::decode_entry;

use crate::resharding::Run;

const PAIRINGS: usize = 100;

#[test]
fn settlements_and_acknowledgements_share_the_entries_of_other_commands() {
    assert_entries_are_shared(true);
}

#[test]
fn tickets_from_memory_share_the_entries_of_their_scans() {
    assert_entries_are_shared(false);
}

fn assert_entries_are_shared(logs_tickets: bool) {
    let mut setup = Setup { shards_per_region: 6, ..Setup::new(11, Network::Messages) };
    setup.admission.enabled = false;
    let mut run = Run::start(setup, PAIRINGS);
    if logs_tickets {
        run.step(async |client, _, _| Ok(client.set_cluster_setting(UNSCANNED_TICKETS, IN_LOG).await?));
    }
    run.world.run_for(Duration::from_secs(2)).unwrap();
    run.world.record_applied();
    run.step(async |client, _, owners| {
        let pairings = owners.iter_mut().zip(0u64..).map(|(owner, number)| async move {
            tokio::time::sleep(Duration::from_millis(40 * number)).await;
            owner.link(client, client).await
        });
        futures::future::try_join_all(pairings).await?;
        Ok(())
    });
    run.world.run_for(Duration::from_secs(2)).unwrap();

    let mut entries = BTreeMap::new();
    for applied in run.world.take_applied() {
        if let Applied::Entry { shard, log_index, data: Some(data), .. } = applied {
            entries.insert((shard, log_index), decode_entry(&data).unwrap().commands);
        }
    }
    let commands = |is_counted: fn(&Command) -> bool| {
        entries.values().flatten().filter(|invocation| is_counted(&invocation.command)).count()
    };
    let opens = commands(|command| matches!(command, Command::Open { .. }));
    assert_eq!(opens >= PAIRINGS, logs_tickets, "{opens} tickets were opened in the log");
    let sagas = commands(|command| matches!(command, Command::Link { .. }));
    assert!(sagas > PAIRINGS / 2, "only {sagas} pairings spanned two shards");
    // Only a change of leader repeats a delivery.
    let settlements = commands(|command| matches!(command, Command::Settle { .. }));
    assert!(settlements.abs_diff(sagas) <= PAIRINGS / 10, "{settlements} settlements of {sagas} sagas");

    let is_deferrable = |command: &Command| {
        matches!(command, Command::StoreTicket(_) | Command::Settle { .. } | Command::AckEffects { .. })
    };
    let unshared = entries.values().filter(|commands| commands.iter().all(|it| is_deferrable(&it.command))).count();
    // Most of these come after the last pairing, when no other command is left.
    assert!(unshared <= PAIRINGS / 3, "{unshared} entries only settle or acknowledge {sagas} sagas");
    let has_lingered = |commands: &&Vec<Invocation>| {
        let awaited: Vec<_> = commands.iter().map(|it| &it.command).filter(|it| !is_deferrable(it)).collect();
        matches!(awaited[..], [Command::Open { .. } | Command::Scan { .. }, _, ..])
    };
    let lingered = entries.values().filter(has_lingered).count();
    // A tenth of the commands that may wait: a scan for each pairing, and its Open if that is logged.
    let may_linger = if logs_tickets { 2 * PAIRINGS } else { PAIRINGS };
    assert!(lingered >= may_linger / 10, "only {lingered} new tickets and scans waited for another command");
    assert!(entries.len() <= 4 * PAIRINGS, "{} entries for {PAIRINGS} pairings", entries.len());
    assert_eq!(run.world.violations(), []);
}
