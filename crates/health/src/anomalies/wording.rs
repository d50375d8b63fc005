//! Describes an anomaly to an operator. The texts contain labels that clients chose.

use std::fmt;

use kindred_wire::reason::Reason;

use super::unscanned::NOT_SCANNED;
use crate::analysis::group::cause_of;
use crate::analysis::measure::{REPORTED, SLOW};
use crate::diagnosis::{Cause, is_server_error};
use crate::outcome::Outcome;
use crate::snapshot::Anomaly;
use crate::steps::labels::{self, APP_LABEL_PREFIX, APPROVER_PREFIX, OPERATOR};
use crate::steps::{GatewayRefusal, Journey, LossReason, Step};

const ROLL_BACK: &str = "Check `kindred ctl rollout status`, and roll the policy back.";

impl Anomaly {
    /// A plural noun for the occurrences, such as `stalled handoffs`.
    pub fn title(&self) -> &'static str {
        match (self.reason.as_str(), self.step) {
            (reason, Step::History) if reason == SLOW || reason == LossReason::TooSlow.name() => "slow handoffs",
            (SLOW, _) => "delays",
            (REPORTED, _) => "reports of failures",
            (NOT_SCANNED, _) => "unscanned codes",
            (_, Step::SignIn) => "failed sign-ins",
            (_, Step::StayLinked) => "repeated links",
            (_, Step::Connect) if self.outcome == Outcome::Other => "failed connections",
            _ => self.outcome.title(),
        }
    }

    /// The affected users, such as `approvers with ios 8.1.0`.
    pub fn group(&self) -> String {
        let is_implied = |dimension: &str, value: &str| dimension == labels::COHORT || value == self.platform;
        let further = self.labels.iter().skip(1).filter(|(dimension, value)| !is_implied(dimension, value));
        let further = further.map(|(dimension, value)| self.users_with(dimension, value, ""));
        further.fold(self.users_with(&self.dimension, &self.value, &self.platform), |all, next| {
            format!("{all} among {next}")
        })
    }

    fn users_with(&self, dimension: &str, value: &str, platform: &str) -> String {
        let app = format!("{platform} {value}");
        let on_platform = if platform.is_empty() { String::new() } else { format!(" on {platform}") };
        let is_of_sessions =
            Outcome::OF_SESSIONS.contains(&self.outcome) || matches!(self.step, Step::SignIn | Step::Connect);
        let devices = match dimension.starts_with(APPROVER_PREFIX) {
            true => "approvers",
            false if is_of_sessions => "devices",
            false => "companions",
        };
        match dimension.trim_start_matches(APPROVER_PREFIX) {
            labels::REGION if is_of_sessions => format!("devices in {value}{on_platform}"),
            labels::REGION => format!("tickets in {value}{on_platform}"),
            labels::HOME_REGION => format!("accounts in {value}"),
            labels::PLATFORM if value == OPERATOR => "an operator".to_owned(),
            labels::PLATFORM | labels::SIGNED_OUT_PLATFORM | "os" | "os_version" => format!("{devices} on {value}"),
            labels::APP_VERSION | labels::SIGNED_OUT_APP_VERSION | "browser" | "browser_version" => {
                format!("{devices} with {}", app.trim_start())
            }
            labels::POLICY_VERSION => format!("policy {value}{on_platform}"),
            labels::BACKEND => format!("the backend {value}"),
            server @ (labels::GATEWAY | labels::NODE) => format!("users of the {server} {value}"),
            labels::NODE_RELEASE => format!("users of nodes with release {value}"),
            other => match other.strip_prefix(APP_LABEL_PREFIX) {
                Some(name) => format!("{devices} whose {name} is {value}"),
                None => "all users".to_owned(),
            },
        }
    }

    /// The count beside the usual one, such as `25 of 25 in 5 min, usually 0`.
    pub fn figures(&self) -> String {
        let total = if self.total == 0 { String::new() } else { format!(" of {}", self.total) };
        let usual = if self.reason == NOT_SCANNED { String::new() } else { format!(", usually {}", self.expected) };
        format!("{}{total} in {} min{usual}", self.count, self.window_seconds.div_ceil(60))
    }

    fn preposition(&self) -> &'static str {
        if self.outcome == Outcome::SignedOut && !self.dimension.starts_with("signed_out_") { "by" } else { "for" }
    }

    /// What is wrong and for whom, as a sentence without its full stop.
    pub(crate) fn cause(&self) -> String {
        let reason = self.reason.as_str();
        let step = self.step.title();
        let users = if self.is_named() { self.group() } else { "users across the service".to_owned() };
        match (LossReason::from_name(reason), reason) {
            _ if self.step == Step::SignOut => {
                format!("Unusually many sessions are ended {} {users} ({reason})", self.preposition())
            }
            (Some(LossReason::Gateway(refusal)), _) => {
                format!("{step} fails for {users}, because {}", refusal.meaning())
            }
            (Some(LossReason::TooSlow), _) => format!("{step} is too slow to finish in time for {users}"),
            (Some(LossReason::NoAnswer), _) => format!("Scans get no approval in time for {users}"),
            (Some(LossReason::NotBegun), _) => format!("History does not start for {users}"),
            (Some(LossReason::RepeatedLink), _) => format!("The same devices are linked again and again for {users}"),
            (_, SLOW) => format!("{step} is unusually slow for {users}"),
            (_, REPORTED) => format!("{step} fails for {users}, according to their own reports"),
            (_, NOT_SCANNED) => format!("Codes are shown but never scanned for {users}"),
            _ => format!("{step} fails for {users} ({reason})"),
        }
    }

    /// What the operator should do: a check that fits the symptom, and an action that fits the group. An
    /// association is no proof, so no action may stop a server that works.
    pub(crate) fn next_step(&self) -> String {
        let refusal = GatewayRefusal::from_name(&self.reason);
        let check = refusal.map_or_else(|| self.check(), GatewayRefusal::advice);
        let value = &self.value;
        let action = match (self.dimension.trim_start_matches(APPROVER_PREFIX), cause_of(&self.dimension).0) {
            _ if self.reason == Reason::ClientOutdated.name() => ROLL_BACK.to_owned(),
            (labels::GATEWAY, _) => {
                format!("Compare {value} with the other gateways in `kindred ctl status`.")
            }
            // A stranger can claim any version.
            (_, Cause::AppVersion) if refusal.is_some() || [REPORTED, NOT_SCANNED].contains(&&*self.reason) => {
                format!("Try the release {value} yourself, and halt it if it fails.")
            }
            (_, Cause::AppVersion) => {
                format!("Halt or roll back the release {}.", format!("{} {value}", self.platform).trim())
            }
            _ if refusal.is_some() => "`kindred ctl status` shows what each gateway refuses.".to_owned(),
            (labels::NODE, _) => format!("Check the node {value} in `kindred ctl status`."),
            (labels::NODE_RELEASE, _) => {
                format!("Stop the upgrade, and compare the nodes that run {value} with the others.")
            }
            (labels::BACKEND, _) => format!("Find out whether the backend {value} is meant to do this."),
            (_, Cause::Rollout) => ROLL_BACK.to_owned(),
            (_, Cause::Region) => format!("Check the nodes and the network of {value} in `kindred ctl status`."),
            (_, Cause::Platform) if value != OPERATOR => {
                format!("Try the app on {value}, and look for a recent update there.")
            }
            (other, _) if other.starts_with(APP_LABEL_PREFIX) => {
                format!("Find what differs for {value}: a change in the app, or the network on the way.")
            }
            _ => "Look for a deployment or an operator's action at the start of the fault.".to_owned(),
        };
        format!("{check} {action}").trim_start().to_owned()
    }

    fn check(&self) -> &'static str {
        use LossReason::{Refused, RepeatedLink};
        match (LossReason::from_name(&self.reason), self.reason.as_str(), self.step) {
            (Some(RepeatedLink), ..) | (_, "REPLACED_BY_LINK", _) => {
                "Check that the app keeps its stored session between starts."
            }
            (Some(Refused(Reason::CompanionLimitReached)), ..) => {
                "Check the limit on companions, and what fills the accounts."
            }
            (Some(Refused(Reason::ClientOutdated)), ..) => "Check the linking policy's minimum app versions.",
            (Some(Refused(Reason::AccountLocked)), ..) => "Find out which backend or operator locks these accounts.",
            (Some(Refused(Reason::TicketCancelled)), _, Step::Scan) => {
                "Check why the app cancels a code that it still shows."
            }
            (Some(Refused(Reason::RateLimited)), ..) => {
                "Check the rate limits, and that the gateways see each client's own address."
            }
            (_, NOT_SCANNED, _) => "Check that the code is drawn correctly.",
            (_, REPORTED, _) => "Run `kindred probe`, and check the way from these users to the gateways.",
            (_, reason, _) if is_server_error(reason) => "Look for overloaded nodes in `kindred ctl status`.",
            (.., Step::SignOut) => "`kindred ctl sign-outs` lists the affected accounts.",
            (.., Step::Answer) => "Check that the phone shows the request, and that its approval reaches the gateway.",
            (.., Step::HistoryStart) => "Check that the phone starts the handoff after a link.",
            (_, SLOW, Step::History) => "Check these users' network, and the store that holds the history's chunks.",
            (.., Step::History) => "Check the app's transfer of history, and the store that holds its chunks.",
            (_, SLOW, step) if step != Step::Scan => "Check the nodes' load, disks and network.",
            (.., step) if Journey::of(step) == Journey::Linking && step != Step::Open => "Look up a sample ticket.",
            _ => "",
        }
    }
}

/// One line for an operator.
impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}: {}", self.title(), self.preposition(), self.group(), self.figures())?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, " ({})", self.reason) }
    }
}
