//! Runs every public RPC against every kind of bad request in `table.rs`. A refusal must have the expected reason and
//! change nothing. If a request is accepted, the table says why.

mod account;
mod account_recovery;
mod accounts;
mod admin;
mod calls;
mod events;
mod fixture;
mod fuzzing;
mod handoff;
mod lifecycle;
mod linking;
mod logins;
mod memory;
mod method_table;
mod nonces;
mod pairing;
mod revocations;
mod session;
mod status;
mod table;
mod trust;
mod watches;

use std::collections::BTreeSet;

use fixture::{Fixture, embedded_reason};
use kindred_wire::caller::Role;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use table::{CASES, Case, Expect, TABLE};

/// Runs one case. Returns a description of the mismatch, or `None` if the result is as expected.
async fn check_case(method: &'static str, case: Case, expect: &Expect) -> Option<String> {
    if matches!(expect, Expect::NotApplicable(_)) {
        return None;
    }
    let fixture = Fixture::new().await;
    if method.ends_with("/AbortSlotTransfer") {
        let split = "kindred.admin.v1.Admin/MoveSlots";
        fixture.send_as(Role::Operator, split, fixture.valid_request(split)).await.unwrap();
    }
    let body = fixture.request(method, case);
    if case == Case::Replayed {
        return check_replay(&fixture, method, body, expect).await;
    }
    let before = fixture.records();
    let mut problems = Vec::new();
    for answer in fixture.send(method, case, body).await {
        let is_right = match (&answer, expect) {
            (Err(status), Expect::Reason(reason)) => {
                Reason::of(status) == Some(*reason) && status.code() == reason.code()
            }
            (Err(status), Expect::Field(field)) => {
                Reason::of(status) == Some(Reason::InvalidRequest)
                    && metadata(status).get("field").map(String::as_str) == Some(*field)
                    && metadata(status)
                        .get("expected")
                        .is_some_and(|valid| status.message().contains(valid) || metadata(status).contains_key("why"))
            }
            (Ok(reply), Expect::Embedded(reason, field)) => {
                embedded_reason(method, reply) == Some((reason.proto(), (*field).to_owned()))
            }
            (Ok(_), Expect::Accepted(_) | Expect::Applied(_)) => true,
            _ => false,
        };
        if !is_right {
            let actual = answer.as_ref().map(|reply| format!("{:?}", embedded_reason(method, reply)));
            let actual = actual.map_err(|status| (status.code(), Reason::of(status), metadata(status)));
            problems.push(format!("{method} {case:?}: got {actual:?}, expected {expect:?}"));
        }
    }
    if !matches!(expect, Expect::Applied(_)) {
        problems.extend(fixture.changed_since(&before).map(|what| format!("{method} {case:?} changed {what}")));
    }
    (!problems.is_empty()).then(|| problems.join("\n  "))
}

/// Sends a valid request twice and checks that the replay changes nothing.
async fn check_replay(fixture: &Fixture, method: &'static str, body: Vec<u8>, expect: &Expect) -> Option<String> {
    let first = fixture.send(method, Case::Replayed, body.clone()).await.remove(0);
    let before = fixture.records();
    let again = fixture.send(method, Case::Replayed, body).await.remove(0);
    match (&first, &again) {
        (Ok(first), Ok(again)) if *expect == Expect::Same && first != again => {
            return Some(format!("{method}: a replay got a different reply:\n  {first:?}\n  {again:?}"));
        }
        (Ok(_), Ok(_)) => {}
        _ => return Some(format!("{method}: a valid request was refused: {first:?}, {again:?}")),
    }
    fixture.changed_since(&before).map(|what| format!("{method}: a replay changed {what}"))
}

async fn verify(cases: &[Case]) {
    let mut problems = Vec::new();
    for row in TABLE {
        for case in cases {
            problems.extend(check_case(row.method, *case, row.expected(*case)).await);
        }
    }
    assert!(problems.is_empty(), "\n  {}\n", problems.join("\n  "));
}

#[tokio::test]
async fn malformed_requests_are_refused() {
    verify(&[Case::Empty, Case::Oversized, Case::TooLarge, Case::Malformed, Case::WrongLength, Case::UnknownEnum])
        .await;
}

#[tokio::test]
async fn unauthorized_requests_are_refused() {
    verify(&[Case::WrongKey, Case::WrongMethod, Case::ForeignAccount, Case::WrongRole]).await;
}

#[tokio::test]
async fn late_or_misrouted_requests_are_handled() {
    verify(&[Case::Expired, Case::Deadline, Case::WrongRegion, Case::UnknownRegion]).await;
}

#[tokio::test]
async fn replayed_requests_change_nothing() {
    verify(&[Case::Replayed]).await;
}

#[test]
fn every_public_rpc_has_a_row_for_every_case() {
    let listed: BTreeSet<_> = TABLE.iter().map(|row| row.method.to_owned()).collect();
    assert_eq!(listed, fixture::public_methods(), "a new rpc needs its row in table.rs");
    assert_eq!(listed.len(), TABLE.len(), "duplicate row");
    for row in TABLE {
        for case in CASES {
            let explanation = match row.expected(case) {
                Expect::NotApplicable(explanation) | Expect::Accepted(explanation) | Expect::Applied(explanation) => {
                    *explanation
                }
                _ => "needs no explanation",
            };
            assert!(!explanation.is_empty(), "{} {case:?}: missing explanation", row.method);
        }
    }
}

#[test]
fn every_enum_has_unknown_value_case() {
    for row in TABLE {
        let is_na = matches!(row.expected(Case::UnknownEnum), Expect::NotApplicable(_));
        assert_eq!(!is_na, fixture::has_enum(row.method), "{}", row.method);
    }
}

#[test]
fn every_rpc_is_closed_to_some_role() {
    for row in TABLE {
        assert!(Role::ALL.iter().any(|role| !fixture::roles(row.method).contains(role)), "{}", row.method);
    }
}

#[tokio::test]
async fn operator_request_needs_account() {
    for method in fixture::public_methods() {
        let is_for_both = [Role::Gateway, Role::Operator].iter().all(|role| fixture::roles(&method).contains(role));
        let row = TABLE.iter().find(|row| row.method == method).unwrap();
        let is_by_proof = *row.expected(Case::Empty) == Expect::Reason(Reason::CallerNotAllowed);
        if is_for_both && is_by_proof {
            let fixture = Fixture::new().await;
            let answer = fixture.send_as(Role::Operator, &method, Vec::new()).await;
            let status = answer.unwrap_err();
            assert_eq!(metadata(&status).get("field").map(String::as_str), Some("account"), "{method}: {status:?}");
        }
    }
}

#[tokio::test]
async fn probe_reports_only_its_own_failures() {
    use kindred_wire::pb::status::v1::{FactEntry, FactLog, GatewayReport, ReportGatewayRequest};
    let fixture = Fixture::new().await;
    let gateway = Some(GatewayReport { name: "edge".into(), ..Default::default() });
    for (kind, report, is_allowed) in
        [("probe_failed", None, true), ("no_quorum", None, false), ("probe_failed", gateway, false)]
    {
        let entries = vec![FactEntry { kind: kind.into(), ..Default::default() }];
        let facts = Some(FactLog { entries, ..Default::default() });
        let body = prost::Message::encode_to_vec(&ReportGatewayRequest { report, facts, ..Default::default() });
        let answer = fixture.send_as(Role::Probe, "kindred.status.v1.Gateways/ReportGateway", body).await;
        assert_eq!(answer.err().and_then(|it| Reason::of(&it)), (!is_allowed).then_some(Reason::CallerNotAllowed));
    }
}

#[tokio::test]
async fn bad_possession_proof_is_refused() {
    for method in ["kindred.account.v1.Account/ReplacePrimary", "kindred.session.v1.Session/RotateDeviceKey"] {
        let fixture = Fixture::new().await;
        let before = fixture.records();
        let body = fixture::with_bad_possession(method, &fixture.valid_request(method));
        let status = fixture.send_as(Role::Gateway, method, body).await.unwrap_err();
        assert_eq!(Reason::of(&status), Some(Reason::ProofInvalid), "{method}");
        assert_eq!(fixture.changed_since(&before), None);
    }
}

#[tokio::test]
async fn expired_approval_is_refused() {
    let fixture = Fixture::new().await;
    let body = pairing::expired_approval(&fixture);
    let before = fixture.records();
    let status = fixture.send_as(Role::Gateway, "kindred.pairing.v1.Pairing/ApproveTicket", body).await.unwrap_err();
    assert_eq!(Reason::of(&status), Some(Reason::TicketExpired));
    assert_eq!(fixture.changed_since(&before), None);
}

/// Checks the harness: it must detect a wrong reason, a wrong field, an unexpected reply and an unexpected change.
#[tokio::test]
async fn harness_detects_wrong_expectation() {
    let unlink = "kindred.session.v1.Session/Unlink";
    for (case, wrong) in [
        (Case::WrongKey, Expect::Reason(Reason::AccountLocked)),
        (Case::WrongLength, Expect::Field("proof")),
        (Case::WrongRegion, Expect::Reason(Reason::AccountNotFound)),
        (Case::WrongRegion, Expect::Accepted("wrong: it changes state")),
        (Case::ForeignAccount, Expect::Accepted("wrong: it is refused")),
    ] {
        assert!(check_case(unlink, case, &wrong).await.is_some(), "{case:?} {wrong:?}");
    }
}
