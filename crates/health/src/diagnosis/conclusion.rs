//! The possible conclusions, each with its cause, advice and wording. No message repeats text from a client.

use super::Advice::{KeepSession, Relink, Renew, SwitchNetwork, Update, Wait};
use super::attribution::Attribution;
use super::errors::ErrorKind;
use super::{Advice, Cause, Report, SafeStep};
use crate::analysis::group::{Group, cause_of};
use crate::analysis::measure::SLOW;
use crate::analysis::{APPROVER, COMPANION};
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, Stage};
use crate::steps::labels::{self, APP_LABEL_PREFIX, APPROVER_PREFIX};
use crate::steps::{GatewayRefusal, Labels, LossReason, Step};

const KEEP: &str = " Do not sign out of any device.";

#[derive(Clone)]
pub(super) struct Conclusion {
    pub cause: Cause,
    pub subject: String,
    pub device: &'static str,
    pub advice: Vec<Advice>,
    pub message: String,
    is_of_browser: bool,
}

impl Conclusion {
    fn new(cause: Cause, advice: &[Advice], message: &str) -> Self {
        let mut this = Self {
            cause,
            subject: String::new(),
            device: "",
            advice: advice.to_vec(),
            message: message.to_owned(),
            is_of_browser: false,
        };
        if !advice.contains(&Relink) {
            this.advice.insert(0, KeepSession);
            this.message.push_str(KEEP);
        }
        this
    }

    pub fn about(self, subject: &str, device: &'static str) -> Self {
        Self { subject: subject.to_owned(), device, ..self }
    }

    /// Replaces a `local` cause, and keeps what is certain about the device.
    pub fn despite(self, local: &Self, kind: ErrorKind) -> Self {
        let first = match kind {
            ErrorKind::SignedOut => "This device's session has ended, but linking it again may not work yet.",
            ErrorKind::Storage => "This device cannot use its storage. Allow the app to store data.",
            ErrorKind::Duplicate | ErrorKind::DeviceLimit | ErrorKind::Slip => local.message.trim_end_matches(KEEP),
            _ if local.cause == Cause::LocalClock => local.message.trim_end_matches(KEEP),
            _ => return self,
        };
        Self { message: format!("{first} {}", self.message), ..self }
    }

    /// The conclusion from an error that names its own cause.
    pub fn from_error(kind: ErrorKind, error: &str) -> Option<Self> {
        let (cause, advice, message): (_, &[Advice], _) = match kind {
            ErrorKind::SignedOut => (Cause::LocalState, &[Relink], "This device's session has ended. Link it again."),
            ErrorKind::Storage => (
                Cause::LocalState,
                &[Relink],
                "This device cannot use its stored keys. Allow the app to store data, then link this device again.",
            ),
            ErrorKind::Duplicate => {
                (Cause::LocalState, &[], "This session is open in another window. Use that one, or close it.")
            }
            ErrorKind::DeviceLimit => {
                (Cause::LocalState, &[Wait], "This device has made too many attempts. Try again later.")
            }
            ErrorKind::AddressLimit => (
                Cause::LocalNetwork,
                &[Wait, SwitchNetwork],
                "Too many attempts came from this network. Try again later, or use another network.",
            ),
            ErrorKind::Outdated => {
                (Cause::AppVersion, &[Update], "This app version is too old to link. Update the app.")
            }
            ErrorKind::Slip => {
                (Cause::LocalState, &[], "The code is wrong, or is no longer valid. Check it, or get a new one.")
            }
            ErrorKind::Expired => (Cause::Unknown, &[], "The code has expired. Get a new one."),
            ErrorKind::Account => return Some(Self::account(error)),
            _ => return None,
        };
        Some(Self::new(cause, advice, message))
    }

    pub fn strict_policy() -> Self {
        let message = "Unusually many apps are refused as too old. If this one has no update, try again later.";
        Self::new(Cause::Rollout, &[Update, Wait], message)
    }

    /// The failure may pass, and no tombstone backs it, so the device must not start over.
    pub fn storage_of_linked_device() -> Self {
        Self::new(Cause::LocalState, &[], "This device cannot use its storage. Allow the app to store data.")
    }

    fn account(error: &str) -> Self {
        let (advice, message): (&[Advice], _) = match error.to_ascii_uppercase().as_str() {
            "COMPANION_LIMIT_REACHED" => {
                let message = "The account has reached its limit of linked devices. Its owner can make room for this \
                               one by removing a device that is no longer used.";
                return Self { message: message.to_owned(), ..Self::new(Cause::Account, &[], "") };
            }
            "ACCOUNT_LOCKED" => (&[], "The account is locked. Contact support."),
            "ACCOUNT_NOT_FOUND" => (&[], "The account does not exist. Check which account you are using."),
            "ACCOUNT_EXISTS" => (&[], "The account already exists. Recover it here, or link this device to it."),
            "ACCOUNT_MOVING" => (&[Wait], "The account is moving to another region. Try again in a moment."),
            "TICKET_DENIED" => (&[], "The account's owner declined the request."),
            "QUARANTINED_ACTOR" | "SESSION_PINNED" => (&[], "Only the account's primary device may do this now."),
            _ => (&[Wait], "The account has made too many attempts. Try again later."),
        };
        Self::new(Cause::Account, advice, message)
    }

    pub fn fault(attribution: &Attribution<'_>, group: &Group, rival: Option<Group>, report: &Report) -> Self {
        let names = &attribution.analysis.names;
        let sample = &attribution.model.sample;
        let (count, total) = sample.tally(|key| group.contains(key)).shown();
        let reason = sample.top_reason(|key| group.contains(key));
        let anomaly =
            Anomaly { count, total, ..Anomaly::new(attribution.model.measure.step, reason, names.labels(group)) };
        let rival = rival.map(|rival| place(names.label(&rival).0, report.is_by_approver()));
        Self::of_anomaly(
            &anomaly,
            report,
            &rival.map(|it| format!(" The figures also fit a problem {it}.")).unwrap_or_default(),
        )
    }

    /// A symptom of a fault that has a record.
    pub fn known(symptom: &Anomaly, report: &Report) -> Self {
        Self::of_anomaly(symptom, report, "")
    }

    fn of_anomaly(anomaly: &Anomaly, report: &Report, doubt: &str) -> Self {
        let Anomaly { count, total, reason, .. } = anomaly;
        // Only browsers have an origin, but it is not their fault that it is refused. Nor is an overload.
        let is_of_server = [GatewayRefusal::Origin, GatewayRefusal::NoCredit].iter().any(|it| reason == it.name());
        let dimension = if is_of_server { labels::GATEWAY } else { &anomaly.dimension };
        let (cause, device) = cause_of(dimension);
        let is_of_browser = anomaly.labels.iter().any(|(it, _)| it.starts_with("browser")) && cause != Cause::Server;
        let is_outdated = ErrorKind::of(&report.error, &report.scope) == ErrorKind::Outdated;
        let (advice, next_step): (&[Advice], _) = match cause {
            Cause::AppVersion if device == APPROVER => (&[Update], "Update the app on the phone."),
            Cause::AppVersion if report.is_by_approver() => {
                (&[Update], "Update the app on the device that is being linked.")
            }
            Cause::AppVersion => (&[Update], "Update the app."),
            Cause::Rollout if is_outdated => (&[Update, Wait], "Update the app, or try again later."),
            _ if is_of_browser => (&[Wait], "Use another browser, or try again later."),
            _ => (&[Wait], "Try again later."),
        };
        let (activity, counted) = match (anomaly.outcome, anomaly.step) {
            (_, Step::History) if reason == SLOW || reason == LossReason::TooSlow.name() => {
                ("Loading history is slow", "transfers were slow")
            }
            _ if reason == SLOW => ("The service is slow", "attempts were slow"),
            (_, Step::SignIn) => ("Signing in is failing", "attempts failed"),
            (_, Step::Connect) => ("Connecting is failing", "attempts failed"),
            (_, Step::StayLinked) => ("Devices do not stay linked", "links were repeats"),
            (Outcome::ScanUnfinished, _) => ("Scanned codes are not completing", "scans were never approved"),
            (Outcome::Denied, _) => ("Unusually many requests are denied", "scans were denied"),
            (Outcome::HandoffSkipped, _) => ("Loading history is being skipped", "transfers were skipped"),
            (Outcome::HandoffNotBegun, _) => ("Loading history does not begin", "links got none"),
            (Outcome::HandoffStalled, _) => ("Loading history is stalling", "transfers stalled"),
            (Outcome::HandoffFailed, _) => ("Loading history is failing", "transfers failed"),
            _ => ("Linking is failing", "attempts failed"),
        };
        let place = place(dimension, report.is_by_approver());
        let message = format!("{activity} {place}: {count} of {total} recent {counted}.{doubt} {next_step}");
        let subject = if cause == Cause::Server { "" } else { &anomaly.value };
        Self { is_of_browser, ..Self::new(cause, advice, &message).about(subject, device) }
    }

    /// The client's session was signed out together with many others.
    pub fn wave(wave: &Anomaly) -> Self {
        let is_by_other = wave.reason != "SELF_LOGOUT" && !wave.dimension.starts_with("signed_out_");
        let (cause, advice, next_step): (_, &[Advice], _) = match cause_of(&wave.dimension).0 {
            Cause::AppVersion if is_by_other => {
                (Cause::AppVersion, &[Update, Wait], "One version of the phone app is doing it. Update that app first.")
            }
            Cause::AppVersion => (Cause::AppVersion, &[Update, Wait], "One app version is affected. Update the app."),
            Cause::Platform if wave.value != labels::OPERATOR => (Cause::Platform, &[Wait], "Try again later."),
            _ => (Cause::Server, &[Wait], "Try again later."),
        };
        let this = Self::new(cause, advice, &format!("Unusually many devices are being signed out. {next_step}"));
        if cause == Cause::Server {
            this
        } else {
            this.about(&wave.value, if is_by_other { APPROVER } else { COMPANION })
        }
    }

    /// A failure that the cluster itself reports, in `region` or, if that is empty, everywhere.
    pub fn outage(region: &str, what: &str) -> Self {
        let (cause, dimension) = if region.is_empty() { (Cause::Server, "") } else { (Cause::Region, labels::REGION) };
        Self::new(cause, &[Wait], &format!("{what} {}. Try again later.", place(dimension, false))).about(region, "")
    }

    /// The steps that may help a client with these `labels`, least effort first.
    pub fn safe_steps(&self, report: &Report, labels: &Labels) -> Vec<SafeStep> {
        use SafeStep::{CheckClock, OtherBrowser, OtherNetwork, PrivateWindow, Refresh};
        let steps: &[SafeStep] = match (self.cause, ErrorKind::of(&report.error, &report.scope)) {
            (_, ErrorKind::SignedOut | ErrorKind::Duplicate | ErrorKind::DeviceLimit | ErrorKind::Server) => &[],
            (Cause::LocalClock, _) => &[CheckClock],
            (Cause::LocalNetwork, ErrorKind::AddressLimit) => &[OtherNetwork],
            // The server has answered, so the network works.
            (_, ErrorKind::Slip | ErrorKind::Expired) => &[],
            (Cause::LocalState | Cause::Unknown, ErrorKind::Proof | ErrorKind::State | ErrorKind::Refused) => {
                &[Refresh]
            }
            // The scan has arrived, and only the phone can answer it.
            (Cause::Unknown, _) if report.is_timeout() && report.stage == Stage::Approve => &[Refresh],
            (Cause::LocalState | Cause::Unknown, ErrorKind::Storage) => &[Refresh, OtherBrowser],
            (Cause::LocalNetwork | Cause::LocalState | Cause::Unknown, _) => {
                &[Refresh, OtherBrowser, PrivateWindow, CheckClock, OtherNetwork]
            }
            _ if self.is_of_browser => &[OtherBrowser],
            _ => &[],
        };
        let is_browser = !report.is_by_approver()
            && (labels.get("browser").is_some() || report.platform.eq_ignore_ascii_case("web"));
        steps.iter().copied().filter(|step| is_browser || ![OtherBrowser, PrivateWindow].contains(step)).collect()
    }

    pub fn clock(offset_ms: i64, stage: Stage) -> Self {
        let (amount, unit) = match offset_ms.unsigned_abs() / 1000 {
            seconds @ ..120 => (seconds, "seconds"),
            seconds @ ..7200 => (seconds / 60, "minutes"),
            seconds @ ..172_800 => (seconds / 3600, "hours"),
            seconds => (seconds / 86_400, "days"),
        };
        let direction = if offset_ms > 0 { "fast" } else { "slow" };
        let message = format!("This device's clock is {amount} {unit} {direction}. Correct it, then try again.");
        Self::new(Cause::LocalClock, renewal(stage), &message)
    }

    /// The conclusion when similar clients succeed.
    pub fn local(kind: ErrorKind, report: &Report) -> Self {
        let stage = report.stage;
        // These steps wait for another device, and their losses are counted late. That similar clients have succeeded
        // is then no evidence against this one's network.
        let is_waiting = matches!(stage, Stage::Scan | Stage::Approve | Stage::History);
        let (cause, advice, message): (_, &[Advice], _) = match kind {
            ErrorKind::Network if !is_waiting => (
                Cause::LocalNetwork,
                &[SwitchNetwork],
                "The service works for similar devices, but this one cannot reach it. Try another network.",
            ),
            ErrorKind::Proof | ErrorKind::State if stage == Stage::Session => (
                Cause::LocalState,
                &[Renew],
                "The service works for similar devices, but refused this one's credentials. Renew them.",
            ),
            // Without a stage it may be a login, which the device cannot repair.
            ErrorKind::Proof | ErrorKind::State if stage != Stage::Unknown => (
                Cause::LocalState,
                &[],
                "The service works for similar devices, but refused this one's key or code. Try again with a new code.",
            ),
            _ => (Cause::Unknown, &[Wait], "The service works for similar devices, and no cause was found. Try again."),
        };
        Self::new(cause, advice, message)
    }

    /// The server has said that the failure is its own, but no fault is known.
    pub fn server_error() -> Self {
        Self::new(Cause::Unknown, &[Wait], "The service could not complete the request. Try again later.")
    }

    /// `is_suspicious` means that similar devices do worse, for no established cause.
    pub fn inconclusive(is_suspicious: bool) -> Self {
        let finding = match is_suspicious {
            true => "Other devices may have the same problem, but its cause is not clear yet.",
            false => "Too few similar devices have tried recently to tell what the cause is.",
        };
        Self::new(Cause::Unknown, &[Wait], &format!("{finding} Try again later."))
    }
}

fn renewal(stage: Stage) -> &'static [Advice] {
    if stage == Stage::Session { &[Renew] } else { &[] }
}

fn place(dimension: &str, is_asked_by_approver: bool) -> &'static str {
    match dimension {
        labels::APP_VERSION if is_asked_by_approver => "with the other device's app version",
        labels::APP_VERSION => "with this app version",
        labels::APPROVER_APP_VERSION => "with one version of the phone app",
        labels::PLATFORM if is_asked_by_approver => "on the other device's platform",
        labels::PLATFORM => "on this platform",
        "os" | "os_version" => "on one operating system",
        "browser" | "browser_version" => "in one browser",
        labels::REGION => "in this region",
        labels::HOME_REGION => "for the accounts of one region",
        labels::POLICY_VERSION | labels::COHORT => "under a new linking policy",
        "" | crate::analysis::ALL => "across the service",
        _ if dimension.contains(APP_LABEL_PREFIX) => "for one group of users",
        _ if dimension.starts_with(APPROVER_PREFIX) && cause_of(dimension).0 == Cause::Platform => {
            "with one kind of phone"
        }
        _ => "on some of the service's servers",
    }
}
