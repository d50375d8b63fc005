//! Reports how many seeds it takes to kill each mutant.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::mutants::Mutant;

use crate::tool::output::{lines, table};

/// Location of the generated report, relative to the repository root. Git ignores it.
pub const FILE: &str = "histories/mutants.md";

/// A search that detected its mutant.
#[derive(Clone, Debug, Serialize)]
pub struct Kill {
    /// Seeds run, including the failing one.
    pub seeds: u64,
    pub rules: Vec<String>,
    /// The command that replays the failing run. It needs the binary built with mutants.
    pub replay: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct Trial {
    #[serde(flatten)]
    pub mutant: Mutant,
    pub kills: Vec<Kill>,
    /// Number of searches without a kill.
    pub survived: u64,
    /// Median number of seeds to a kill. A search without a kill counts as infinite.
    pub seeds_median: Option<u64>,
    /// Largest number of seeds needed to detect the mutant. `None` if any search missed it.
    pub seeds_max: Option<u64>,
    pub rules: Vec<String>,
    pub seeds_run: u64,
    /// Runs that panicked or timed out. They do not count as kills.
    pub broken: u64,
}

impl Trial {
    pub fn new(mutant: Mutant) -> Self {
        let kills = Vec::new();
        let rules = Vec::new();
        Self { mutant, kills, survived: 0, seeds_median: None, seeds_max: None, rules, seeds_run: 0, broken: 0 }
    }

    fn compute_stats(&mut self) {
        let mut seeds: Vec<Option<u64>> = self.kills.iter().map(|kill| Some(kill.seeds)).collect();
        seeds.sort_unstable();
        seeds.resize(seeds.len() + self.survived as usize, None);
        self.seeds_median = seeds.get(seeds.len() / 2).copied().flatten();
        self.seeds_max = seeds.last().copied().flatten();
        let rules: BTreeSet<_> = self.kills.iter().flat_map(|kill| kill.rules.iter().cloned()).collect();
        self.rules = rules.into_iter().collect();
    }
}

#[derive(Debug, Serialize)]
pub struct Report {
    /// Maximum seeds per search.
    pub seeds_max: u64,
    /// Searches per mutant.
    pub starts: u64,
    pub mutants: usize,
    /// Mutants killed in every search.
    pub killed: usize,
    /// Mutants killed in no search.
    pub survivors: Vec<String>,
    /// Mutants killed in only some searches.
    pub elusive: Vec<String>,
    /// Seeds rerun without a mutant.
    pub clean_runs: u64,
    /// Commands of the runs without a mutant that reported a violation.
    pub false_alarms: Vec<String>,
    /// Number of reruns without a mutant that panicked or timed out.
    pub clean_broken: u64,
    pub trials: Vec<Trial>,
}

impl Report {
    pub fn new(
        seeds_max: u64,
        starts: u64,
        mut trials: Vec<Trial>,
        clean_runs: u64,
        false_alarms: Vec<String>,
        clean_broken: u64,
    ) -> Self {
        trials.iter_mut().for_each(Trial::compute_stats);
        let names = |predicate: &dyn Fn(&Trial) -> bool| -> Vec<String> {
            trials.iter().filter(|trial| predicate(trial)).map(|trial| trial.mutant.name.clone()).collect()
        };
        let survivors = names(&|trial| trial.kills.is_empty());
        let elusive = names(&|trial| !trial.kills.is_empty() && trial.survived > 0);
        let killed = trials.iter().filter(|trial| trial.survived == 0).count();
        let mutants = trials.len();
        Self { seeds_max, starts, mutants, killed, survivors, elusive, clean_runs, false_alarms, clean_broken, trials }
    }

    fn summary(&self) -> String {
        let mut text = format!(
            "{} mutants: {} killed in every search (of {}), {} in some, {} survived {} seeds in every search.\n\
             {} seeds rerun without a mutant: {} reported a violation, {} did not complete.",
            self.mutants,
            self.killed,
            self.starts,
            self.elusive.len(),
            self.survivors.len(),
            self.seeds_max,
            self.clean_runs,
            self.false_alarms.len(),
            self.clean_broken
        );
        for (label, names) in [("survived", &self.survivors), ("false alarms", &self.false_alarms)] {
            if !names.is_empty() {
                text.push_str(&format!("\n{label}: {}", names.join(", ")));
            }
        }
        text
    }

    fn cells(trial: &Trial) -> [String; 5] {
        let figure = |seeds: Option<u64>| seeds.map_or_else(|| "survived".to_owned(), |seeds| seeds.to_string());
        let searches = format!("{} of {}", trial.kills.len(), trial.kills.len() as u64 + trial.survived);
        [
            trial.mutant.name.clone(),
            figure(trial.seeds_median),
            figure(trial.seeds_max),
            searches,
            trial.rules.join(", "),
        ]
    }

    pub fn text(&self) -> String {
        let mut all = table(&["mutant", ">median", ">maximum", ">kills", "violated rules"]);
        for trial in &self.trials {
            all.add_row(Self::cells(trial));
        }
        format!("{}\n{}\n", lines(&all), self.summary())
    }

    /// The contents of [`FILE`].
    pub fn markdown(&self) -> String {
        let mut text = format!(
            "# Seeds needed to detect each mutant\n\n\
             Generated by `sim mutants` (`make sim-mutants`); do not edit.\n\n\
             Each deliberate bug in simulations/mutants is activated alone. Searches per mutant: {}, from widely\n\
             spaced seeds. A search runs up to {} seeds and kills the mutant when a checker reports a violation.\n\
             Median and maximum count the seeds run, including the failing one.\n\n{}\n\n\
             | mutant | bug | median | maximum | kills | violated rules | incomplete runs |\n\
             |---|---|---|---|---|---|---|\n",
            self.starts,
            self.seeds_max,
            self.summary().replace('\n', "\n\n")
        );
        for trial in &self.trials {
            let [name, median, maximum, searches, rules] = Self::cells(trial);
            let bug = trial.mutant.bug.replace('|', "\\|");
            text.push_str(&format!(
                "| {name} | {bug} | {median} | {maximum} | {searches} | {rules} | {} |\n",
                trial.broken
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(name: &str, seeds: &[u64], survived: u64) -> Trial {
        let mutant = Mutant { name: name.to_owned(), bug: "a | b".to_owned(), ..Mutant::default() };
        let kill = |seeds: &u64| Kill { seeds: *seeds, rules: vec!["siblings_lost".into()], replay: String::new() };
        Trial { kills: seeds.iter().map(kill).collect(), survived, ..Trial::new(mutant) }
    }

    #[test]
    fn search_without_kill_counts_as_infinite() {
        let report = Report::new(
            100,
            3,
            vec![trial("a", &[9, 1, 4], 0), trial("b", &[7, 3], 1), trial("c", &[], 3)],
            0,
            vec![],
            0,
        );
        let stats: Vec<_> = report.trials.iter().map(|trial| (trial.seeds_median, trial.seeds_max)).collect();
        assert_eq!(stats, [(Some(4), Some(9)), (Some(7), None), (None, None)]);
        assert_eq!(
            (report.killed, &*report.elusive, &*report.survivors),
            (1, &["b".to_owned()][..], &["c".to_owned()][..])
        );
    }

    #[test]
    fn markdown_has_one_row_per_mutant() {
        let report = Report::new(100, 3, vec![trial("a", &[9, 1, 4], 0), trial("c", &[], 3)], 5, vec![], 0);
        let text = report.markdown();
        assert!(text.contains("| a | a \\| b | 4 | 9 | 3 of 3 | siblings_lost | 0 |"), "{text}");
        assert!(text.contains("| c | a \\| b | survived | survived | 0 of 3 |  | 0 |"), "{text}");
        assert!(text.contains("survived: c"), "{text}");
    }
}
