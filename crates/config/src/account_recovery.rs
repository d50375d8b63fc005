//! The `[account_recovery]` section.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kindred_core::limits::{
    ACCOUNT_RECOVERY_WAIT_MS_DEFAULT, ACCOUNT_RECOVERY_WAIT_MS_MAX, ACCOUNT_RECOVERY_WAIT_MS_MIN,
};
use kindred_process::duration;
use serde::{Deserialize, Serialize};

use super::OFF;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccountRecovery {
    /// How long the account's devices can object before a new phone replaces the primary, from 1s to 30d. A longer wait
    /// gives the owner more time to stop someone who has stolen the login, but also delays an owner who has lost the
    /// phone. `0s` trusts the login alone, and `off` disables account recovery.
    pub wait: String,
}

impl Default for AccountRecovery {
    fn default() -> Self {
        Self { wait: humantime::format_duration(Duration::from_millis(ACCOUNT_RECOVERY_WAIT_MS_DEFAULT)).to_string() }
    }
}

impl AccountRecovery {
    /// The waiting period; `None` if account recovery is disabled.
    pub fn wait(&self) -> anyhow::Result<Option<Duration>> {
        let text = self.wait.trim();
        if text.eq_ignore_ascii_case(OFF) {
            return Ok(None);
        }
        // Read as milliseconds, `3600` would leave devices no time to object.
        if text.parse::<f64>().is_ok() {
            bail!("account_recovery.wait `{text}` needs a unit, as in \"72h\"; \"off\" disables account recovery");
        }
        if duration::millis(text) == Ok(0) {
            return Ok(Some(Duration::ZERO));
        }
        let ms = duration::millis_in(ACCOUNT_RECOVERY_WAIT_MS_MIN..=ACCOUNT_RECOVERY_WAIT_MS_MAX)(text).map_err(
            |cause| anyhow!("account_recovery.wait: {cause}; \"0s\" means no wait, and \"off\" no recovery"),
        )?;
        Ok(Some(Duration::from_millis(ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(text: &str) -> Result<Option<u64>, String> {
        let parsed = AccountRecovery { wait: text.into() }.wait();
        parsed.map(|wait| wait.map(|wait| wait.as_secs())).map_err(|error| error.to_string())
    }

    #[test]
    fn wait_is_a_duration_or_off() {
        assert_eq!(AccountRecovery::default().wait().unwrap(), Some(Duration::from_secs(72 * 3_600)));
        assert_eq!((wait(" 1h 30m\n"), wait("1s"), wait("30d")), (Ok(Some(5_400)), Ok(Some(1)), Ok(Some(2_592_000))));
        assert_eq!((wait("off"), wait("OFF"), wait("0s")), (Ok(None), Ok(None), Ok(Some(0))));
    }

    #[test]
    fn errors_name_the_key_and_the_cause() {
        for (text, cause) in [
            ("3600", "needs a unit"),
            ("0", "needs a unit"),
            ("999ms", "between"),
            ("31d", "between"),
            ("", "not a duration"),
        ] {
            let error = wait(text).unwrap_err();
            assert!(error.starts_with("account_recovery.wait") && error.contains(cause), "{error}");
        }
    }
}
