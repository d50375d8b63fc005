//! The check code, by which an approver picks the recovery of the right phone.

use std::str::FromStr;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::id::{AccountId, AccountRecoveryId};
use kindred_process::output::{Exit, Output};
use kindred_reports::records::{check_code, describe_device};
use kindred_wire::pasted;
use serde_json::json;

const DIGITS: usize = 6;
const RESTART: &str = "run `kindred phone recover ACCOUNT` on the new phone, which shows the current check code";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckCode(String);

impl FromStr for CheckCode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits: String = pasted::clean(text).chars().filter(|c| !c.is_whitespace() && *c != '-').collect();
        let is_valid = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_valid.then_some(Self(digits)).ok_or("a check code has six digits; `kindred phone recover` shows it")
    }
}

impl CheckCode {
    /// Returns the account's pending recovery, if it has this code.
    pub async fn find_recovery(&self, client: &Client, account: &AccountId) -> anyhow::Result<AccountRecoveryId> {
        let listed = client.sessions(account, "").await.rpc_context("approve-recovery")?;
        let Some(pending) = listed.recovery else {
            return Err(Exit::refused(format!("approve-recovery: {account} has no pending recovery; {RESTART}")));
        };
        AccountRecoveryId::from_slice(&pending.id).filter(|_| check_code(&pending) == self.0).ok_or_else(|| {
            Exit::refused(format!(
                "approve-recovery: the pending recovery, from {}, does not have the check code {}; read the code on \
                 the new phone again, and if it is right, stop this other device with `kindred phone object`, or as an \
                 operator with `cancel-recovery`",
                describe_device(&pending.device.clone().unwrap_or_default()),
                self.0
            ))
        })
    }
}

pub fn print_approval(recovery: &AccountRecoveryId, is_approved: bool, output: Output) -> anyhow::Result<()> {
    if !is_approved {
        return Err(Exit::refused(format!("approve-recovery: recovery {recovery} is no longer pending; {RESTART}")));
    }
    let text = format!("account recovery {recovery} is approved; `kindred phone recover` on the new phone finishes it");
    output.print(&json!({ "recovery": recovery.to_string(), "approved": true }), text)
}

#[cfg(test)]
mod tests {
    use kindred_client::recovery_check_code;
    use kindred_core::crypto::canonical::sha256;

    use super::*;

    #[test]
    fn every_shown_code_parses_as_people_type_it() {
        for seed in 0..2_000_u32 {
            let id = AccountRecoveryId::from_slice(&sha256(&[&seed.to_be_bytes()]).0[..16]).unwrap();
            let code = recovery_check_code(&id);
            let (left, right) = code.split_at(3);
            for typed in [code.clone(), format!("{left} {right}"), format!(" {left}-{right}\r\n")] {
                assert_eq!(typed.parse(), Ok(CheckCode(code.clone())), "{typed:?}");
            }
            for typed in [code[1..].to_owned(), format!("{code}0"), format!("{}x", &code[1..])] {
                assert!(typed.parse::<CheckCode>().is_err(), "{typed:?}");
            }
        }
    }
}
