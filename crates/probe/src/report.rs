//! The result of a round, as text and JSON.

use kindred_process::output::{fields, timestamp};
use serde::{Deserialize, Serialize};

use super::problem::Problem;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    SignIn,
    Link,
    History,
    Call,
    Api,
    Unlink,
}

impl Step {
    pub(super) const ALL: [Self; 6] = [Self::SignIn, Self::Link, Self::History, Self::Call, Self::Api, Self::Unlink];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SignIn => "sign_in",
            Self::Link => "link",
            Self::History => "history",
            Self::Call => "call",
            Self::Api => "api",
            Self::Unlink => "unlink",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StepResult {
    pub(super) step: Step,
    pub(super) ok: bool,
    pub(super) duration_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Failure {
    pub(super) step: Step,
    #[serde(flatten)]
    pub problem: Problem,
}

#[derive(Serialize, Deserialize)]
pub struct Report {
    pub(super) ok: bool,
    pub(super) started_at_ms: u64,
    /// The steps that ran.
    pub(super) steps: Vec<StepResult>,
    pub failure: Option<Failure>,
}

impl Report {
    pub(super) fn table(&self) -> String {
        let row = |result: &StepResult| {
            (result.step.name(), format!("{:6} {:>5} ms", if result.ok { "ok" } else { "FAILED" }, result.duration_ms))
        };
        format!("{}\n{}", fields(&self.steps.iter().map(row).collect::<Vec<_>>()), self.verdict("\n"))
    }

    pub(super) fn line(&self) -> String {
        format!("{} {}", timestamp(self.started_at_ms), self.verdict(" "))
    }

    fn verdict(&self, separator: &str) -> String {
        match &self.failure {
            None => format!("All steps passed in {} ms.", self.steps.iter().map(|step| step.duration_ms).sum::<u64>()),
            Some(Failure { step, problem: Problem { reason, cause, advice } }) => {
                format!("Step {} failed with {reason}: {cause}.{separator}{advice}", step.name())
            }
        }
    }
}
