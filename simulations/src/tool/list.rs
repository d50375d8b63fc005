//! `sim scenarios`, and lookups of scenarios and fault kinds.

use std::path::PathBuf;

use serde::Serialize;

use crate::faults::Fault;
use crate::scenarios;
use crate::scenarios::built_in::{BUILT_IN, description};
use crate::scenarios::file;
use crate::world::{Network, UNSUPPORTED_OVER_TONIC};

use super::output::{self, Output, exit, lines, print, table};

/// A scenario that can be run by name.
#[derive(Clone, Debug, Serialize)]
pub struct Scenario {
    pub name: String,
    pub about: String,
    pub networks: Vec<Network>,
    /// The scenario's file, relative to the repository root; `None` for scenarios written in Rust.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
}

const RUST_SCENARIOS: [(&str, &str); 10] = [
    ("link", "Three companions link from three regions, without faults."),
    ("abroad", "The account, primary and companion are in three different regions, without faults."),
    ("crash", "Companions link while each node crashes once and loses its unsynced writes."),
    ("lag", "A node is down while the log entries that it needs are purged."),
    ("wipe", "A node loses its data directory."),
    ("rot", "A record in one replica is corrupted."),
    ("two-wiped", "Two of three nodes lose their data directories at once."),
    ("recovered", "Two of three nodes are destroyed, and the cluster is recovered from the third."),
    ("code", "A companion links with a typed code; the leader that counts wrong codes crashes in between."),
    ("lost-phone", "Lost primaries are replaced, unless a companion objects, while faults hit the leader."),
];

/// All built-in scenarios, with the TOML files first.
pub fn scenarios() -> anyhow::Result<Vec<Scenario>> {
    let files = BUILT_IN.iter().map(|(name, text)| {
        let networks = file::Scenario::parse(text)?.networks().to_vec();
        let path = format!("simulations/scenarios/{name}.toml");
        Ok(Scenario { name: (*name).to_owned(), about: description(text), networks, file: Some(path.into()) })
    });
    let mut all = files.collect::<anyhow::Result<Vec<_>>>()?;
    all.extend(RUST_SCENARIOS.map(|(name, about)| Scenario {
        name: name.to_owned(),
        about: about.to_owned(),
        networks: vec![Network::Tonic],
        file: None,
    }));
    Ok(all)
}

/// Whether the scenario is written in Rust. Those check their own results and record no history.
pub fn is_rust_scenario(scenario: &str) -> bool {
    scenarios::find_script(scenario).is_some()
}

/// Whether the scenario supports `network`. True for an unknown scenario, so that the run reports the error.
pub fn can_run(scenario: &str, network: Network) -> bool {
    if is_rust_scenario(scenario) {
        return network == Network::Tonic;
    }
    file::Scenario::find(scenario).map_or(true, |scenario| scenario.networks().contains(&network))
}

/// Returns the requested network. The default is `messages` if the scenario supports it, otherwise `tonic`.
pub fn network(scenario: &str, requested: Option<Network>) -> Network {
    requested.unwrap_or_else(|| if can_run(scenario, Network::Messages) { Network::Messages } else { Network::Tonic })
}

/// The fault kinds that a sweep on `network` must trigger.
pub fn fault_kinds(network: Network) -> Vec<&'static str> {
    let possible = |fault: &&Fault| network == Network::Messages || !UNSUPPORTED_OVER_TONIC.contains(*fault);
    Fault::ALL.iter().filter(possible).map(|fault| fault.as_str()).collect()
}

pub fn run(output: Output) -> anyhow::Result<u8> {
    let scenarios = scenarios()?;
    match output {
        Output::Json => output::json(&scenarios)?,
        Output::Table => {
            let mut table = table(&["scenario", "networks", "description"]);
            for scenario in &scenarios {
                let networks: Vec<_> = scenario.networks.iter().map(|network| network.as_str()).collect();
                table.add_row([scenario.name.clone(), networks.join(", "), first_sentence(&scenario.about)]);
            }
            print(lines(&table));
        }
    }
    Ok(exit::OK)
}

/// The first sentence, truncated to fit a line.
fn first_sentence(text: &str) -> String {
    let end = text.find(". ").map_or(text.len(), |end| end + 1);
    let first = &text[..end];
    match first.char_indices().nth(LINE_CHARS) {
        Some((cut, _)) => format!("{}…", &first[..cut]),
        None => first.to_owned(),
    }
}

/// Maximum length of a description in the table. The JSON output has the full text.
const LINE_CHARS: usize = 110;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rust_scenario_is_listed() {
        let listed: Vec<_> = RUST_SCENARIOS.iter().map(|(name, _)| *name).collect();
        let known: Vec<_> = scenarios::SCRIPTS.iter().map(|(name, _)| *name).collect();
        assert_eq!(listed, known);
    }

    #[test]
    fn unsupported_faults_are_not_required() {
        let tonic = fault_kinds(Network::Tonic);
        let messages = fault_kinds(Network::Messages);
        assert!(!tonic.contains(&"message_reorder") && messages.contains(&"message_reorder"));
        assert!(tonic.contains(&"crash") && messages.len() == Fault::ALL.len());
    }
}
