//! Describes an anomaly to an operator. The texts contain labels that clients chose.

use std::fmt;

use super::GATEWAY_MISSING;
use super::traffic::{NO_TRAFFIC, NOT_SCANNED};
use crate::analysis::group::cause_of;
use crate::analysis::measure::{REPORTED, SLOW};
use crate::diagnosis::{Cause, is_server_error};
use crate::outcome::Outcome;
use crate::recorder::OPERATOR;
use crate::snapshot::Anomaly;
use crate::steps::labels::{self, APP_LABEL_PREFIX, APPROVER_PREFIX};
use crate::steps::{GatewayRefusal, Journey, NO_ANSWER, NOT_BEGUN, REPEATED_LINK, Step, TOO_SLOW};

const ROLL_BACK: &str = "Check `kindred ctl rollout status`, and roll the policy back.";

impl Anomaly {
    /// A plural noun for the occurrences, such as `stalled handoffs`.
    pub fn title(&self) -> &'static str {
        match (self.reason.as_str(), self.step) {
            (SLOW | TOO_SLOW, Step::History) => "slow handoffs",
            (SLOW, _) => "delays",
            (REPORTED, _) => "reports of failures",
            (NOT_SCANNED | NO_TRAFFIC, _) => "missing scans",
            (GATEWAY_MISSING, _) => "missing gateway reports",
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
        format!("{}{total} in {} min, usually {}", self.count, self.window_seconds.div_ceil(60), self.expected)
    }

    fn preposition(&self) -> &'static str {
        if self.outcome == Outcome::SignedOut && !self.dimension.starts_with("signed_out_") { "by" } else { "for" }
    }

    /// What is wrong and for whom, as a sentence without its full stop.
    pub(crate) fn cause(&self) -> String {
        let Self { reason, value, .. } = self;
        let step = self.step.title();
        let users = if self.is_named() { self.group() } else { "users across the service".to_owned() };
        if let Some(refusal) = GatewayRefusal::from_name(reason) {
            return format!("{step} fails for {users}, because {}", refusal.meaning());
        }
        match reason.as_str() {
            GATEWAY_MISSING => format!("The gateway {value} has stopped reporting"),
            SLOW => format!("{step} is unusually slow for {users}"),
            TOO_SLOW => format!("{step} is too slow to finish in time for {users}"),
            REPORTED => format!("{step} fails for {users}, according to their own reports"),
            NOT_SCANNED => format!("Codes are shown but no longer scanned for {users}"),
            NO_TRAFFIC => format!("Attempts to link have stopped arriving for {users}"),
            NO_ANSWER => format!("Scans get no approval in time for {users}"),
            NOT_BEGUN => format!("History does not start for {users}"),
            REPEATED_LINK => format!("The same devices are linked again and again for {users}"),
            "" => format!("Token renewals have stopped arriving for {users}"),
            _ if self.step == Step::SignOut => {
                format!("Unusually many sessions are ended {} {users} ({reason})", self.preposition())
            }
            _ => format!("{step} fails for {users} ({reason})"),
        }
    }

    /// What the operator should do: a check that fits the symptom, and an action that fits the group.
    pub(crate) fn next_step(&self) -> String {
        let refusal = GatewayRefusal::from_name(&self.reason);
        let check = refusal.map_or_else(|| self.check(), GatewayRefusal::advice);
        let value = &self.value;
        let action = match (self.dimension.trim_start_matches(APPROVER_PREFIX), cause_of(&self.dimension).0) {
            // A fall in traffic is too weak a reason for a rollback.
            _ if self.reason == NO_TRAFFIC => "Nothing needs doing if these users have left as expected.".to_owned(),
            _ if self.reason == "CLIENT_OUTDATED" => ROLL_BACK.to_owned(),
            (labels::GATEWAY, _) => {
                format!("Take {value} out of the load balancer, and compare it with its peers in `kindred ctl status`.")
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
            (labels::BACKEND, _) => format!("Stop the backend {value} or remove its key, unless this is intended."),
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
        match (self.reason.as_str(), self.step) {
            (GATEWAY_MISSING, _) => "Check that the gateway runs and can reach the nodes.",
            (REPEATED_LINK | "REPLACED_BY_LINK", _) => "Check that the app keeps its stored session between starts.",
            ("COMPANION_LIMIT_REACHED", _) => "Check the limit on companions, and what fills the accounts.",
            ("CLIENT_OUTDATED", _) => "Check the linking policy's minimum app versions.",
            ("ACCOUNT_LOCKED", _) => "Stop the backend or operator that locks these accounts, unless this is intended.",
            ("TICKET_CANCELLED", Step::Scan) => "Check why the app cancels a code that it still shows.",
            ("RATE_LIMITED", _) => "Check the rate limits, and that the gateways see each client's own address.",
            (NOT_SCANNED, _) => "Check that the code is drawn correctly, and that the phone app can read and send it.",
            (NO_TRAFFIC | REPORTED | "", _) => {
                "Run `kindred probe`, and check the way from these users to the gateways."
            }
            (reason, _) if is_server_error(reason) => {
                "Look for nodes that are down or overloaded in `kindred ctl status`."
            }
            (_, Step::SignOut) => "`kindred ctl sign-outs` lists the affected accounts.",
            (_, Step::Answer) => "Check that the phone shows the request, and that its approval reaches the gateway.",
            (_, Step::HistoryStart) => "Check that the phone starts the handoff after a link.",
            (SLOW, Step::History) => "Check these users' network, and the store that holds the history's chunks.",
            (_, Step::History) => "Check the app's transfer of history, and the store that holds its chunks.",
            (SLOW, step) if step != Step::Scan => "Check the nodes' load, disks and network.",
            (_, step) if Journey::of(step) == Journey::Linking && step != Step::Open => "Look up a sample ticket.",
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
