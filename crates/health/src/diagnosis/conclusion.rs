//! The possible conclusions, each with its cause, advice and wording. No message repeats text from a client.

use super::Advice::{KeepSession, Relink, Renew, SwitchNetwork, Update, Wait};
use super::attribution::Attribution;
use super::errors::ErrorKind;
use super::{Advice, Cause};
use crate::analysis::group::{Dimension, Group};
use crate::analysis::{APPROVER, COMPANION};
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, Stage};

const KEEP: &str = " Do not sign out of any device.";

#[derive(Clone)]
pub(super) struct Conclusion {
    pub cause: Cause,
    pub subject: String,
    pub device: &'static str,
    pub advice: Vec<Advice>,
    pub message: String,
}

impl Conclusion {
    fn new(cause: Cause, advice: &[Advice], message: &str) -> Self {
        let mut this =
            Self { cause, subject: String::new(), device: "", advice: advice.to_vec(), message: message.to_owned() };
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
            ErrorKind::Duplicate | ErrorKind::DeviceLimit | ErrorKind::AddressLimit => {
                local.message.trim_end_matches(KEEP)
            }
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
            ErrorKind::Account => return Some(Self::account(error)),
            _ => return None,
        };
        Some(Self::new(cause, advice, message))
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

    pub fn fault(attribution: &Attribution<'_>, group: &Group, rival: Option<Group>, kind: ErrorKind) -> Self {
        let (cause, device) = group.cause();
        let (advice, next_step): (&[Advice], _) = match cause {
            Cause::AppVersion if device == APPROVER => (&[Update], "Update the app on the phone."),
            Cause::AppVersion if attribution.is_asked_by_approver() => {
                (&[Update], "Update the app on the device that is being linked.")
            }
            Cause::AppVersion => (&[Update], "Update the app."),
            Cause::Rollout if kind == ErrorKind::Outdated => (&[Update, Wait], "Update the app, or try again later."),
            _ => (&[Wait], "Try again later."),
        };
        let (activity, counted) = match attribution.model.outcome {
            Outcome::LinkFailed => ("Linking is failing", "attempts failed"),
            Outcome::ScanUnfinished => ("Scanned codes are not completing", "scans were never approved"),
            Outcome::Denied => ("Unusually many requests are denied", "scans were denied"),
            Outcome::HandoffSkipped => ("Loading history is being skipped", "transfers were skipped"),
            Outcome::HandoffNotBegun => ("Loading history does not begin", "links got none"),
            Outcome::HandoffStalled => ("Loading history is stalling", "transfers stalled"),
            _ => ("Loading history is failing", "transfers failed"),
        };
        let (failures, attempts) = attribution.model.sample.tally(|key| group.contains(key)).shown();
        let place = |group: &Group| match group.dimension() {
            Some(Dimension::Version) if attribution.is_asked_by_approver() => "with the other device's app version",
            Some(Dimension::Platform) if attribution.is_asked_by_approver() => "on the other device's platform",
            dimension => place(dimension),
        };
        let doubt = rival.map(|rival| format!(" The figures also fit a problem {}.", place(&rival)));
        let place = place(group);
        let doubt = doubt.unwrap_or_default();
        let message = format!("{activity} {place}: {failures} of {attempts} recent {counted}.{doubt} {next_step}");
        Self::new(cause, advice, &message).about(attribution.analysis.names.label(group).1, device)
    }

    /// The client's session was signed out, or refused a token, together with many others.
    pub fn wave(wave: &Anomaly) -> Self {
        let is_sign_out = wave.outcome == Outcome::SignedOut;
        let is_by_other = is_sign_out && wave.reason != "SELF_LOGOUT";
        let (cause, advice, next_step): (_, &[Advice], _) = match wave.dimension.as_str() {
            "app_version" if is_by_other => {
                (Cause::AppVersion, &[Update, Wait], "One version of the phone app is doing it. Update that app first.")
            }
            "app_version" => (Cause::AppVersion, &[Update, Wait], "One app version is affected. Update the app."),
            "platform" if wave.value != crate::recorder::OPERATOR => (Cause::Platform, &[Wait], "Try again later."),
            _ => (Cause::Server, &[Wait], "Try again later."),
        };
        let what = if is_sign_out { "are being signed out" } else { "cannot renew their sessions" };
        let this = Self::new(cause, advice, &format!("Unusually many devices {what}. {next_step}"));
        if cause == Cause::Server {
            this
        } else {
            this.about(&wave.value, if is_by_other { APPROVER } else { COMPANION })
        }
    }

    /// A failure that the cluster itself reports, in `region` or, if that is empty, everywhere.
    pub fn outage(region: &str, what: &str) -> Self {
        let (cause, dimension) =
            if region.is_empty() { (Cause::Server, None) } else { (Cause::Region, Some(Dimension::Region)) };
        Self::new(cause, &[Wait], &format!("{what} {}. Try again later.", place(dimension))).about(region, "")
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
    pub fn local(kind: ErrorKind, stage: Stage) -> Self {
        let (cause, advice, message): (_, &[Advice], _) = match kind {
            ErrorKind::Network => (
                Cause::LocalNetwork,
                &[SwitchNetwork],
                "The service works for similar devices, but this one cannot reach it. Try another network.",
            ),
            ErrorKind::Proof | ErrorKind::State if stage == Stage::Session => (
                Cause::LocalState,
                &[Renew],
                "The service works for similar devices, but refused this one's credentials. Renew them.",
            ),
            ErrorKind::Proof | ErrorKind::State => (
                Cause::LocalState,
                &[],
                "The service works for similar devices, but refused this one's key or code. Try again with a new code.",
            ),
            _ => (Cause::Unknown, &[Wait], "The service works for similar devices, and no cause was found. Try again."),
        };
        Self::new(cause, advice, message)
    }

    /// `is_suspicious` means that similar devices do worse, for no established cause.
    pub fn inconclusive(kind: ErrorKind, is_suspicious: bool) -> Self {
        let (advice, next_step): (&[Advice], _) = match kind {
            ErrorKind::Network if !is_suspicious => {
                (&[Wait, SwitchNetwork], "Try again later, or use another network.")
            }
            _ => (&[Wait], "Try again later."),
        };
        let finding = match is_suspicious {
            true => "Other devices may have the same problem, but its cause is not clear yet.",
            false => "Too few similar devices have tried recently to tell what the cause is.",
        };
        Self::new(Cause::Unknown, advice, &format!("{finding} {next_step}"))
    }
}

fn renewal(stage: Stage) -> &'static [Advice] {
    if stage == Stage::Session { &[Renew] } else { &[] }
}

fn place(dimension: Option<Dimension>) -> &'static str {
    match dimension {
        Some(Dimension::Version) => "with this app version",
        Some(Dimension::ApproverVersion) => "with one version of the phone app",
        Some(Dimension::Platform) => "on this platform",
        Some(Dimension::ApproverPlatform) => "with one kind of phone",
        Some(Dimension::Region) => "in this region",
        Some(Dimension::HomeRegion) => "for the accounts of one region",
        Some(Dimension::Policy | Dimension::Candidate) => "under a new linking policy",
        None => "across the service",
    }
}
