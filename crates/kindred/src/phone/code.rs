//! Pairing by typed code, confirmed by a match number that the owner compares on both devices.

use kindred_cli::output::{Exit, Output, exit};
use kindred_client::Approve;
use kindred_core::code::{Code, MatchNumber};
use kindred_core::id::{DeviceKey, SessionId, TicketId};
use kindred_wire::pb::pairing::v1::ScanTicketReply;

use super::{Phone, ask, settle, show, ticket_in, usage};

/// The parsed `--code` and `--number` flags.
pub(super) struct Typed {
    pub(super) code: Code,
    /// The match number on the companion's screen, if given.
    pub(super) number: Option<MatchNumber>,
}

impl Typed {
    pub(super) fn parse(code: &str, number: Option<&str>) -> anyhow::Result<Self> {
        let wrong_code = || anyhow::anyhow!("a pairing code must be eight consonants: XXXX-XXXX");
        let wrong_number = || anyhow::anyhow!("--number must be four digits");
        let code = usage(Code::parse(code).ok_or_else(wrong_code))?;
        let number = number.map(|number| usage(MatchNumber::parse(number).ok_or_else(wrong_number))).transpose()?;
        Ok(Self { code, number })
    }
}

/// The link request that a correct code identifies.
struct Asking {
    reply: ScanTicketReply,
    ticket: TicketId,
    device_key: DeviceKey,
}

impl Asking {
    fn number(&self) -> MatchNumber {
        MatchNumber::of(&self.device_key, &self.ticket)
    }
}

impl Phone {
    pub(super) async fn pair_code(
        &mut self,
        typed: &Typed,
        yes: bool,
        replacing: Option<SessionId>,
    ) -> anyhow::Result<()> {
        if yes && typed.number.is_none() {
            let error =
                "--yes skips the match number prompt; pass the number shown on the other device with --number NNNN";
            return Err(Exit::error(exit::USAGE, error));
        }
        let asking = self.scan_typed(&typed.code).await?;
        match self.output {
            Output::Table => print!("{}", show::question(&self.member, &asking.reply)),
            // The prompt goes to standard error, so that standard output holds only JSON.
            Output::Json if !yes => eprint!("{}", show::question(&self.member, &asking.reply)),
            Output::Json => {}
        }
        let number = asking.number();
        matching(typed.number.unwrap_or(number), number)?;
        if !yes && !ask(&format!("Does the other device also show {number}, and do you want to link it?"))? {
            return self.deny(&asking.ticket).await;
        }
        self.approve_matched(&asking, replacing).await
    }

    pub(super) async fn scan_code(&mut self, typed: &Typed) -> anyhow::Result<()> {
        let asking = self.scan_typed(&typed.code).await?;
        show::scanned(&self.member, &asking.reply, self.output)?;
        if self.output == Output::Table {
            println!(
                "If the other device also shows {number}, run: kindred phone --keys {} approve --code {} --number \
                 {number}",
                self.file.path().display(),
                typed.code.shown(),
                number = asking.number(),
            );
        }
        Ok(())
    }

    /// Submits the code again to get the device key, then approves if the given match number is correct.
    pub(super) async fn approve_code(&mut self, typed: &Typed, replacing: Option<SessionId>) -> anyhow::Result<()> {
        let asking = self.scan_typed(&typed.code).await?;
        let number = typed.number.ok_or_else(|| Exit::error(exit::USAGE, "--code requires --number NNNN"))?;
        matching(number, asking.number())?;
        self.approve_matched(&asking, replacing).await
    }

    async fn scan_typed(&mut self, code: &Code) -> anyhow::Result<Asking> {
        let request = self.file.begin(&format!("scan code {}", code.shown()))?;
        let result = self.client.scan_code(&mut self.member, code, request).await;
        let reply = settle(&mut self.file, "scan", result)?;
        let no_key = || Exit::error(exit::FAILED, "scan: the reply has no device key");
        let device_key = DeviceKey::from_slice(&reply.device_key).ok_or_else(no_key)?;
        Ok(Asking { ticket: ticket_in(&reply)?, device_key, reply })
    }

    async fn approve_matched(&mut self, asking: &Asking, replaces: Option<SessionId>) -> anyhow::Result<()> {
        let (ticket, device_key) = (asking.ticket, asking.device_key);
        let what = Approve { ticket, device_key, replaces, envelope: Vec::new() };
        let victim = replaces.map_or_else(String::new, |session| format!(" replacing {session}"));
        let request = self.file.begin(&format!("approve {ticket}{victim}"))?;
        let result = self.client.approve_with_number(&self.member, &what, asking.number(), request).await;
        let receipt = settle(&mut self.file, "approve", result)?;
        show::linked(&self.member, &receipt, replaces, self.output)
    }
}

/// Different numbers mean that the request on the phone comes from a device other than the one the owner sees.
fn matching(seen: MatchNumber, here: MatchNumber) -> anyhow::Result<()> {
    if seen == here {
        return Ok(());
    }
    let error = format!(
        "the other device shows {seen}, but this request has {here}: it comes from a different device; do not approve \
         it"
    );
    Err(Exit::error(exit::REFUSED, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_or_number_that_cannot_be_one_is_a_wrong_command_line() {
        for (code, number) in [("BCDF-GHJ", None), ("hello you", None), ("BCDF-GHJK", Some("42"))] {
            let Err(error) = Typed::parse(code, number) else { panic!("{code} {number:?} was accepted") };
            assert_eq!(error.downcast_ref::<Exit>().unwrap().code, exit::USAGE);
        }
        assert_eq!(Typed::parse("bcdf ghjk", Some("0042")).unwrap().code.shown(), "BCDF-GHJK");
    }
}
