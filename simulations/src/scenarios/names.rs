//! Checks the names in a script before it runs. A step about an unknown device would act on the primary instead, and
//! pass without testing anything.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use kindred_core::id::AccountId;
use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::reason::Reason;

use crate::workload::script::steps::{DEFAULT_GATEWAY, PRIMARY, Step, Verb};

/// The names that the steps so far have introduced.
pub(super) struct Names {
    regions: Vec<String>,
    accounts: BTreeMap<String, AccountNames>,
}

#[derive(Default)]
struct AccountNames {
    /// The primary, and companions that a step expects to link.
    devices: BTreeSet<String>,
    /// Companions that have opened a ticket.
    tickets: BTreeSet<String>,
    gateways: BTreeSet<String>,
}

/// Fails unless `name` is one of the `valid` names of this kind.
pub(super) fn check_name<S: AsRef<str>>(
    kind: &str,
    name: &str,
    valid: impl IntoIterator<Item = S>,
) -> anyhow::Result<()> {
    let valid: Vec<String> = valid.into_iter().map(|valid| valid.as_ref().to_owned()).collect();
    let list = if valid.is_empty() { "none at this point".to_owned() } else { valid.join(", ") };
    ensure!(valid.iter().any(|valid| valid == name), "unknown {kind} `{name}`; valid: {list}");
    Ok(())
}

impl Names {
    pub(super) fn new(regions: Vec<String>) -> Self {
        Self { regions, accounts: BTreeMap::new() }
    }

    /// Checks the names in the next step, and adds those that it introduces.
    pub(super) fn check(&mut self, step: &Step) -> anyhow::Result<()> {
        match &step.home {
            Some(home) => check_name("region", home, &self.regions)?,
            None if matches!(step.verb, Verb::Move | Verb::VoteAtHome) => {
                bail!("`home` is missing; valid: {}", self.regions.join(", "))
            }
            None => {}
        }
        self.check_results(step)?;
        if step.verb == Verb::Register {
            let is_valid = AccountId::new(step.account.as_bytes()).is_some();
            ensure!(is_valid, "`account` must have 1 to {ACCOUNT_ID_BYTES_MAX} bytes");
            self.accounts.entry(step.account.clone()).or_default().devices.insert(PRIMARY.into());
        } else if !step.verb.needs_account() && step.account.is_empty() {
            let names_device = step.companion != PRIMARY || step.by.is_some() || step.replaces.is_some();
            ensure!(!names_device, "this step takes no `companion`, `by` or `replaces`");
            return Ok(());
        }
        if step.verb.needs_ticket() {
            let foreign = step.companion.split_once('/').filter(|_| step.verb == Verb::Scan);
            let (account, companion) = foreign.unwrap_or((&step.account, &step.companion));
            check_name("ticket", companion, &self.account(account)?.tickets)?;
        }
        self.account(&step.account)?.check(step)
    }

    fn account(&mut self, name: &str) -> anyhow::Result<&mut AccountNames> {
        check_name("account", name, self.accounts.keys())?;
        Ok(self.accounts.entry(name.to_owned()).or_default())
    }

    fn check_results(&self, step: &Step) -> anyhow::Result<()> {
        ensure!(!step.expect.is_empty(), "`expect` is an empty list");
        let mut valid = step.verb.results().to_vec();
        match step.verb {
            Verb::Lives => valid.extend(self.regions.iter().map(String::as_str)),
            Verb::Why => valid.extend((1..64).filter_map(|n| Some(EndReason::try_from(n).ok()?.as_str_name()))),
            Verb::List | Verb::ClusterVersion | Verb::ResumeHandoffs => valid.push("a number"),
            _ => {}
        }
        if step.verb.can_be_refused() {
            valid.push("NO_ANSWER");
            valid.extend(Reason::ALL.map(Reason::name));
        }
        let is_count = |word: &String| valid.contains(&"a number") && word.parse::<u64>().is_ok();
        step.expect.iter().filter(|word| !is_count(word)).try_for_each(|word| check_name("result", word, &valid))
    }
}

impl AccountNames {
    /// Checks the step's devices and gateway, and adds the names that it introduces.
    fn check(&mut self, step: &Step) -> anyhow::Result<()> {
        step.devices().try_for_each(|device| check_name("linked device", device, &self.devices))?;
        let gateway = step.by.as_deref().unwrap_or(DEFAULT_GATEWAY);
        match step.verb {
            Verb::Connect => _ = self.gateways.insert(gateway.to_owned()),
            Verb::Reconnect => check_name("gateway", gateway, &self.gateways)?,
            Verb::Open | Verb::Link => _ = self.tickets.insert(step.companion.clone()),
            _ => {}
        }
        let links = matches!(step.verb, Verb::Link | Verb::LinkByCode | Verb::Approve | Verb::Watch);
        if links && step.expect.iter().any(|result| result == "ok") {
            self.devices.insert(step.companion.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::scenarios::file::Scenario;

    /// Parses a script in which alice has linked a laptop and failed to link a tablet, followed by `step`.
    fn parse(step: &str) -> Result<(), String> {
        let text = format!(
            "step = [{{ do = 'register', account = 'alice' }},
             {{ do = 'link', account = 'alice', companion = 'laptop' }},
             {{ do = 'link', account = 'alice', companion = 'tablet', expect = 'ACCOUNT_LOCKED' }}, {{ {step} }}]"
        );
        Scenario::parse(&text).map(drop).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn misspelt_name_is_refused_with_the_valid_ones() {
        assert_eq!(parse("do = 'validate', account = 'alice', companion = 'laptop'"), Ok(()));
        for (step, expected) in [
            ("do = 'register', account = 'bob', home = 'bostn'", "`bostn`; valid: amsterdam, boston, chennai"),
            ("do = 'register', account = 'bob', home = 'dublin'", "region `dublin`"),
            ("do = 'register'", "`account` must have"),
            ("do = 'move', account = 'alice'", "`home` is missing"),
            ("do = 'lock', account = 'alcie'", "`alcie`; valid: alice"),
            ("do = 'validate', account = 'alice', companion = 'lpatop'", "`lpatop`; valid: laptop, phone"),
            ("do = 'validate', account = 'alice', companion = 'tablet'", "linked device `tablet`"),
            ("do = 'unlink', account = 'alice', by = 'lpatop'", "`lpatop`"),
            ("do = 'link', account = 'alice', companion = 'tv', replaces = 'lpatop'", "`lpatop`"),
            ("do = 'approve', account = 'alice', companion = 'tv'", "`tv`; valid: laptop, tablet"),
            ("do = 'scan', account = 'alice', companion = 'bob/laptop'", "account `bob`"),
            ("do = 'reconnect', account = 'alice', by = 'east'", "gateway `east`"),
            ("do = 'validate', account = 'alice', expect = ['VALID', 'SINGED_OUT']", "`SINGED_OUT`; valid: VALID"),
            ("do = 'lives', account = 'alice', expect = 'bostn'", "result `bostn`"),
            ("do = 'list', account = 'alice'", "valid: a number"),
            ("do = 'heal', companion = 'laptop'", "takes no `companion`"),
            ("do = 'drain', at = 'boston-1'", "`boston-1`; valid: amsterdam-0"),
        ] {
            let error = parse(step).unwrap_err();
            assert!(error.starts_with("step 4: ") && error.contains(expected), "{step}: {error}");
        }
    }
}
