//! The possible conclusions, each with its cause, advice and wording. No message repeats text from a client.

use super::Advice::{KeepSession, Relink, Renew, SwitchNetwork, Update, Wait};
use super::errors::ErrorKind;
use super::sample::{Group, Tally};
use super::{Advice, Cause};
use crate::snapshot::Stage;

pub(super) struct Conclusion {
    pub cause: Cause,
    pub subject: String,
    pub advice: Vec<Advice>,
    pub message: String,
}

impl Conclusion {
    fn new(cause: Cause, advice: &[Advice], message: &str) -> Self {
        let mut this = Self { cause, subject: String::new(), advice: advice.to_vec(), message: message.to_owned() };
        if !advice.contains(&Relink) {
            this.advice.insert(0, KeepSession);
            this.message.push_str(" Do not sign out of any device.");
        }
        this
    }

    pub fn about(self, subject: &str) -> Self {
        Self { subject: subject.to_owned(), ..self }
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
            "ACCOUNT_EXISTS" => (&[], "The account is already registered. Link this device from its primary device."),
            "ACCOUNT_MOVING" => (&[Wait], "The account is moving to another region. Try again in a moment."),
            "TICKET_DENIED" => (&[], "The account's owner declined the request."),
            "QUARANTINED_ACTOR" | "SESSION_PINNED" => (&[], "Only the account's primary device may do this now."),
            _ => (&[Wait], "The account has made too many attempts. Try again later."),
        };
        Self::new(Cause::Account, advice, message)
    }

    pub fn fault(group: &Group<'_>, tally: Tally, rival: Option<Cause>, kind: ErrorKind, is_history: bool) -> Self {
        let cause = group.cause();
        let (advice, next_step): (&[Advice], _) = match cause {
            Cause::AppVersion => (&[Update], "Update the app."),
            Cause::Rollout if kind == ErrorKind::Outdated => (&[Update, Wait], "Update the app, or try again later."),
            _ => (&[Wait], "Try again later."),
        };
        let activity = if is_history { "Loading history" } else { "Linking" };
        let (place, Tally { attempts, failures, .. }) = (place(cause), tally);
        let doubt = rival.map(|rival| format!(" The figures also fit a problem {}.", self::place(rival)));
        let message = format!(
            "{activity} is failing {place}: {failures} of {attempts} recent attempts failed.{} {next_step}",
            doubt.unwrap_or_default()
        );
        Self::new(cause, advice, &message).about(&group.label().1)
    }

    /// A failure that the cluster itself reports, in `region` or, if that is empty, everywhere.
    pub fn outage(region: &str, what: &str) -> Self {
        let cause = if region.is_empty() { Cause::Server } else { Cause::Region };
        Self::new(cause, &[Wait], &format!("{what} {}. Try again later.", place(cause))).about(region)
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

    pub fn inconclusive(kind: ErrorKind) -> Self {
        let (advice, next_step): (&[Advice], _) = match kind {
            ErrorKind::Network => (&[Wait, SwitchNetwork], "Try again later, or use another network."),
            _ => (&[Wait], "Try again later."),
        };
        let message = format!("Too few similar devices have tried recently to tell what the cause is. {next_step}");
        Self::new(Cause::Unknown, advice, &message)
    }
}

fn renewal(stage: Stage) -> &'static [Advice] {
    if stage == Stage::Session { &[Renew] } else { &[] }
}

fn place(cause: Cause) -> &'static str {
    match cause {
        Cause::AppVersion => "with this app version",
        Cause::Platform => "on this platform",
        Cause::Region => "in this region",
        Cause::Rollout => "under a new linking policy",
        _ => "across the service",
    }
}
