//! Pairing by typed code, confirmed by a match number that the owner compares on both devices.

use kindred_core::code::{ALPHABET, Code, MatchNumber};
use kindred_core::id::{PublicKey, SessionId, TicketId};
use kindred_process::output::{Exit, Output};
use kindred_wire::pb::pairing::v1::ScanTicketReply;
use kindred_wire::{convert, pasted};

use super::{Phone, confirm, finish_request, show, ticket_from_reply};

pub(super) struct TypedCode {
    pub(super) code: Code,
    /// The match number on the companion's screen, if given.
    pub(super) number: Option<MatchNumber>,
}

impl TypedCode {
    pub(super) fn parse(code: &str, number: Option<&str>) -> anyhow::Result<Self> {
        let invalid_code = |_| {
            let letters = String::from_utf8_lossy(ALPHABET);
            Exit::usage(format!("a pairing code must be eight consonants of {letters}: XXXX-XXXX"))
        };
        let code = convert::decode_code(code).map_err(invalid_code)?;
        Ok(Self { code, number: parse_number(number)? })
    }
}

pub(super) fn parse_number(number: Option<&str>) -> anyhow::Result<Option<MatchNumber>> {
    let invalid = || Exit::usage("--number must be four digits");
    number.map(|number| MatchNumber::parse(&pasted::clean(number)).ok_or_else(invalid)).transpose()
}

struct LinkRequest {
    reply: ScanTicketReply,
    ticket: TicketId,
    device_key: PublicKey,
}

impl LinkRequest {
    fn number(&self) -> MatchNumber {
        MatchNumber::of(&self.device_key, &self.ticket)
    }
}

impl Phone {
    pub(super) async fn pair_code(
        &mut self,
        typed: &TypedCode,
        yes: bool,
        replacing: Option<SessionId>,
    ) -> anyhow::Result<()> {
        if yes && typed.number.is_none() {
            let error =
                "--yes skips the match number prompt; pass the number shown on the other device with --number NNNN";
            return Err(Exit::usage(error));
        }
        let link = self.scan_typed(&typed.code).await?;
        self.show_request(&link.reply, yes);
        let number = link.number();
        check_numbers_match(typed.number.unwrap_or(number), number)?;
        if !yes && !confirm(&match_prompt(number))? {
            return self.deny(&link.ticket).await;
        }
        self.approve_matched(&link, replacing).await
    }

    pub(super) async fn scan_code(&mut self, typed: &TypedCode) -> anyhow::Result<()> {
        let link = self.scan_typed(&typed.code).await?;
        show::scanned(&self.member, &link.reply, self.output)?;
        if self.output == Output::Table {
            println!(
                "If the other device also shows {number}, run: kindred phone --keys {} approve --code {} --number \
                 {number}",
                self.file.path().display(),
                typed.code.formatted(),
                number = link.number(),
            );
        }
        Ok(())
    }

    /// Submits the code again to get the device key, then approves if the given match number is correct.
    pub(super) async fn approve_code(&mut self, typed: &TypedCode, replacing: Option<SessionId>) -> anyhow::Result<()> {
        let link = self.scan_typed(&typed.code).await?;
        let number = typed.number.ok_or_else(|| Exit::usage("--code requires --number NNNN"))?;
        check_numbers_match(number, link.number())?;
        self.approve_matched(&link, replacing).await
    }

    async fn scan_typed(&mut self, code: &Code) -> anyhow::Result<LinkRequest> {
        let request = self.file.begin(&format!("scan code {}", code.formatted()))?;
        let result = self.client.scan_code(&mut self.member, code, request).await;
        let reply = finish_request(&mut self.file, "scan", result)?;
        let no_key = || Exit::failed("scan: the reply has no device key");
        let device_key = PublicKey::from_slice(&reply.device_key).ok_or_else(no_key)?;
        Ok(LinkRequest { ticket: ticket_from_reply(&reply)?, device_key, reply })
    }

    async fn approve_matched(&mut self, link: &LinkRequest, replaces: Option<SessionId>) -> anyhow::Result<()> {
        self.send_approval(link.ticket, link.device_key, Some(link.number()), replaces).await
    }
}

pub(super) fn match_prompt(number: MatchNumber) -> String {
    format!("Does the other device also show {number}, and do you want to link it?")
}

/// Fails if the match numbers differ, which means that the request comes from a device the owner is not looking at.
pub(super) fn check_numbers_match(displayed: MatchNumber, expected: MatchNumber) -> anyhow::Result<()> {
    if displayed == expected {
        return Ok(());
    }
    let error = format!(
        "the other device shows {displayed}, but this request has {expected}: it comes from a different device; do \
         not approve it"
    );
    Err(Exit::refused(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_code_or_number_is_usage_error() {
        for (code, number) in [("BCDF-GHJ", None), ("hello you", None), ("BCDF-GHJK", Some("42"))] {
            let Err(error) = TypedCode::parse(code, number) else { panic!("{code} {number:?} was accepted") };
            assert_eq!(error.downcast_ref::<Exit>().unwrap().code, kindred_process::output::exit::USAGE);
        }
        assert_eq!(TypedCode::parse("bcdf ghjk", Some("0042")).unwrap().code.formatted(), "BCDF-GHJK");
    }
}
