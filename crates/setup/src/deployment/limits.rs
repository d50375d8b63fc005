//! The limits of `kindred setup` and `kindred agent`.

use std::time::Duration;

pub const DAY_SECONDS: u64 = 24 * 60 * 60;
/// The longest lifetime of an invitation.
pub const INVITATION_SECONDS_MAX: u64 = DAY_SECONDS;
/// Open invitations of one machine.
pub const INVITATIONS_MAX: usize = 16;
/// Connections to the invitation port. A further one replaces the oldest.
pub const JOIN_CONNECTIONS_MAX: usize = 64;
/// The settings and secrets that a new machine receives.
pub const JOIN_MESSAGE_BYTES_MAX: u32 = 1 << 20;
/// Time in which a new machine must be admitted.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which setup waits until the services work.
pub const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Time that a scheduled backup or idle sweep may take.
pub const TASK_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Time for which a backup waits for the OpenID Connect provider's state.
pub const PROVIDER_STATE_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest lifetime of internal certificates.
pub const CERTIFICATE_SECONDS_MIN: u64 = 30;
/// The longest lifetime of internal certificates.
pub const CERTIFICATE_SECONDS_MAX: u64 = 365 * DAY_SECONDS;
