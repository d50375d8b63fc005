//! Lets the running systems take turns: the trial of thread settings, the filling of stores and the measured rounds.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use kindred_core::env::Env;
use kindred_process::output::thousands;
use tokio::time::Instant;

use super::plan::{IN_FLIGHT, Plan, Section};
use super::report::{FillStep, Report, Trial};
use super::results::{Point, Sample, System, Workload};
use super::subject::{Job, Servers, Subject};
use crate::harness::print_status;
use crate::harness::turn::Turn;

/// A store is filled in steps of this many pairings, and the CPU time of each step is recorded.
const FILL_STEP: usize = 15_000;
/// More than in the rounds, because larger log entries fill a store sooner.
pub(super) const FILL_IN_FLIGHT: usize = 128;
/// Filling ends with an error when this many steps in a row have failures.
const FILL_FAILURES_MAX: u32 = 3;
const TRIAL_READ_TIME: Duration = Duration::from_millis(700);

pub(super) struct Runner<'a> {
    pub(super) env: &'a Env,
    pub(super) plan: &'a Plan,
    pub(super) subjects: Vec<Subject<'a>>,
    pub(super) report: Report,
    pub(super) save_to: Option<&'a Path>,
    pub(super) started: Instant,
}

impl Runner<'_> {
    /// Prints a progress line with the time since the start.
    pub(super) fn status(&self, line: &str) {
        print_status(&format!("{line} [{} s]", self.started.elapsed().as_secs()));
    }

    /// Saves the results so far. A failure does not end the run, which still prints them.
    pub(super) fn save(&mut self) {
        self.report.elections += self.subjects.iter_mut().map(|s| std::mem::take(&mut s.elections)).sum::<u64>();
        if let Some(Err(error)) = self.save_to.map(|file| self.report.save(file)) {
            print_status(&format!("{error:#}"));
        }
    }

    pub(super) fn fail(&mut self, what: &str, error: &anyhow::Error) {
        self.status(&format!("FAILED {what}: {error:#}"));
        self.report.failures.push(format!("{what}: {error:#}"));
        self.save();
    }

    /// The indexes of the running systems that take part in a section.
    pub(super) fn taking_part(&self, section: Section) -> Vec<usize> {
        (0..self.subjects.len()).filter(|index| section.includes(self.subjects[*index].system)).collect()
    }

    pub(super) fn job(&self, workload: Workload, in_flight: usize, count: usize) -> Job {
        Job { workload, in_flight, count, time: self.plan.read_time }
    }

    fn point(&self, index: usize, job: Job) -> Point {
        Point { workload: job.workload, in_flight: job.in_flight, system: self.subjects[index].system }
    }

    async fn sample(&mut self, index: usize, job: Job, phase: &str) -> Sample {
        let label = format!("{phase}: {}", self.point(index, job));
        let others = self.subjects.iter().enumerate().filter(|(other, _)| *other != index);
        let turn = Turn { label: label.clone(), others: others.flat_map(|(_, other)| other.pids()).collect() };
        let sample = self.subjects[index].sample(job, turn).await;
        let Sample { per_second, p99_ms, server_us, generator_us, .. } = sample;
        let rejected = sample.rejected.as_ref().map_or_else(String::new, |reason| format!(", REJECTED: {reason}"));
        self.status(&format!(
            "end   {label}: {per_second:.0}/s, p99 {p99_ms:.1} ms, CPU {server_us:.1} + {generator_us:.1} µs{rejected}"
        ));
        sample
    }

    /// Measures each job on its subject once per round, in reverse order in every second round. A rejected measurement
    /// is repeated once, and the report lists it. After a second rejection in a row the job is given up.
    pub(super) async fn rounds(&mut self, mut jobs: Vec<(usize, Job)>) {
        for round in 1..=self.plan.rounds {
            let phase = format!("round {round} of {}", self.plan.rounds);
            let mut remaining = Vec::new();
            for (index, job) in jobs {
                let point = self.point(index, job);
                let mut sample = self.sample(index, job, &phase).await;
                if let Some(reason) = &sample.rejected {
                    self.report.repeated.push(format!("{phase}: {point}: {reason}"));
                    sample = self.sample(index, job, &phase).await;
                }
                if sample.rejected.is_none() {
                    remaining.insert(0, (index, job));
                }
                self.report.results.add(point, sample);
                self.save();
            }
            jobs = remaining;
        }
    }

    /// Gives the systems of a section stores of one size and their best thread setting for `workload`, which is `Link`
    /// or `Read`. A system for which that fails is stopped and left out of the rest of the run.
    pub(super) async fn prepare(&mut self, section: Section, workload: Workload) {
        let mut index = 0;
        while let Some(system) = self.subjects.get(index).map(|subject| subject.system) {
            if section.includes(system)
                && let Err(error) = self.prepare_subject(index, workload).await
            {
                self.subjects.remove(index);
                self.fail(&format!("prepare {}", system.name()), &error);
            } else {
                index += 1;
            }
        }
    }

    async fn prepare_subject(&mut self, index: usize, workload: Workload) -> anyhow::Result<()> {
        let store = self.plan.store.max(1);
        // The trial of writes comes first, so that its writes count toward the store's size in every system.
        let setting = self.best_setting(index, Workload::Link).await?;
        // Kindred is the first subject, so its store is already filled when it is another system's turn.
        let links = self.subjects.iter().find_map(Subject::pairings).unwrap_or(store);
        if let Servers::Peer(peer) = &mut self.subjects[index].servers {
            peer.grow_to(links).await?;
        } else if self.subjects[index].pairings() < Some(store) {
            self.subjects[index].configure(setting).await?;
            self.fill(index, store, true).await?;
        }
        let setting = self.best_setting(index, if self.plan.is_quick { Workload::Link } else { workload }).await?;
        self.subjects[index].configure(setting).await
    }

    pub(super) fn chosen_setting(&self, system: System, workload: Workload) -> Option<u32> {
        let trial = self.report.trials.iter().find(|trial| (trial.system, trial.workload) == (system, workload));
        trial.map(|trial| trial.chosen)
    }

    /// The first call for a system and workload tries each setting, and then each again in reverse order.
    async fn best_setting(&mut self, index: usize, workload: Workload) -> anyhow::Result<u32> {
        let Subject { system, setting: current, .. } = self.subjects[index];
        if let Some(setting) = self.chosen_setting(system, workload) {
            return Ok(setting);
        }
        let (name, mut settings) = self.subjects[index].settings();
        if !self.plan.has_trial || (self.plan.local.threads.is_some() && !system.is_peer()) {
            settings.clear();
        } else if !self.plan.is_quick {
            settings.extend(settings.clone().into_iter().rev());
        }
        let job = Job { time: TRIAL_READ_TIME, ..self.job(workload, IN_FLIGHT, self.plan.links * 3 / 5) };
        let mut trial = Trial::new(system, workload, name, current);
        for setting in settings {
            self.subjects[index].configure(setting).await?;
            let sample = self.sample(index, job, &format!("trial of {name} {setting}")).await;
            if sample.rejected.is_none() {
                trial.record(setting, sample.per_second);
            }
        }
        self.status(&format!("chose {trial}"));
        let chosen = trial.chosen;
        self.report.trials.push(trial);
        Ok(chosen)
    }

    /// Makes whole pairings until the store of a Kindred cluster has `target` of them.
    pub(super) async fn fill(&mut self, index: usize, target: usize, is_recorded: bool) -> anyhow::Result<()> {
        let mut failures = 0;
        while let Some(from) = self.subjects[index].pairings().filter(|pairings| *pairings < target) {
            let job = self.job(Workload::Pairing, FILL_IN_FLIGHT, FILL_STEP.min(target - from));
            let phase = format!("filling, {} of {}", thousands(from as u64), thousands(target as u64));
            let sample = self.sample(index, job, &phase).await;
            let Subject { system, .. } = self.subjects[index];
            if let Some(reason) = sample.rejected {
                failures += 1;
                ensure!(failures < FILL_FAILURES_MAX, "filling the store failed: {reason}");
                self.report.repeated.push(format!("{phase}: {}: {reason}", system.name()));
                continue;
            }
            failures = 0;
            if is_recorded {
                let pairings = from + job.count;
                let Sample { per_second, server_us, .. } = sample;
                self.report.fill.push(FillStep { system, pairings, per_second, server_us });
                self.save();
            }
        }
        Ok(())
    }
}
