//! A correct proof or approval passes; a tampered, stale or replayed one fails.

use kindred_core::state_machine::signed_request::of_command;

use super::*;

#[test]
fn valid_proof_is_authenticated_as_its_signer() {
    for (name, fixture, submission) in valid_submissions() {
        let authenticated = fixture.authenticate(&submission).unwrap_or_else(|rejected| panic!("{name}: {rejected:?}"));
        let expected = match name {
            "register" => Principal::Key(public_key(1)),
            "open" | "cancel" => Principal::Key(public_key(2)),
            _ => Principal::Session { session: fixture.primary.id, key: public_key(1), auth_epoch: 1 },
        };
        assert_eq!(authenticated.principal, expected, "{name}");
        assert_eq!(authenticated.command, submission.envelope.command, "{name}");
    }
}

#[test]
fn tampered_proof_is_rejected() {
    type Tamper = fn(&mut Submission);
    let tampers: [(&str, Tamper); 9] = [
        ("account", |s| proof(s).account = Some(account(7))),
        ("session", |s| proof(s).session = Some(unknown_session(7))),
        ("request", |s| proof(s).request = request(99)),
        ("request, everywhere", |s| {
            proof(s).request = request(99);
            s.envelope.request = request(99);
        }),
        ("epoch", |s| proof(s).auth_epoch += 1),
        ("nonce", |s| proof(s).nonce = vec![1]),
        ("signature", |s| proof(s).signature.0[3] ^= 1),
        ("no signature", |s| proof(s).signature = Signature([0; 64])),
        ("no proof", |s| s.proof = None),
    ];
    for (field, tamper) in tampers {
        for (name, fixture, mut submission) in valid_submissions() {
            tamper(&mut submission);
            assert_eq!(fixture.rejection(&submission), Rejection::ProofInvalid, "{name}, {field}");
        }
    }
}

#[test]
fn proof_for_other_key_cluster_or_method_is_rejected() {
    for (name, fixture, submission) in valid_submissions() {
        let (method, hash) = of_command(&submission.envelope.command, submission.reference.as_deref()).unwrap();
        let proof = submission.proof.clone().unwrap();
        let own = signer(name);
        for (what, proof) in [
            ("key", resigned(3, &CLUSTER, method, proof.clone(), &hash)),
            ("cluster", resigned(own, &ClusterId([1; 16]), method, proof.clone(), &hash)),
            ("method", resigned(own, &CLUSTER, request_hash::METHOD_WATCH, proof.clone(), &hash)),
            ("arguments", resigned(own, &CLUSTER, method, proof.clone(), &Digest([0; 32]))),
        ] {
            let submission = Submission { proof: Some(proof), ..submission.clone() };
            assert_eq!(fixture.rejection(&submission), Rejection::ProofInvalid, "{name}, {what}");
        }
    }
}

#[test]
fn tampered_argument_is_rejected() {
    for (name, fixture, submission) in valid_submissions() {
        for command in tampered_commands(&submission.envelope.command) {
            let mut submission = submission.clone();
            submission.envelope.command = command.clone();
            assert_eq!(fixture.rejection(&submission), Rejection::ProofInvalid, "{name}: {command:?}");
        }
    }
}

/// Copies of the command, each with one signed argument changed.
fn tampered_commands(command: &Command) -> Vec<Command> {
    let other_device = |device: &Device| {
        let platform = "x".to_owned();
        let app_version = "x".to_owned();
        let display_name = b"x".to_vec();
        [
            Device { platform, ..device.clone() },
            Device { app_version, ..device.clone() },
            Device { display_name, ..device.clone() },
        ]
    };
    match command.clone() {
        Command::Register { account, claim, home, device_key, device, .. } => other_device(&device)
            .map(|device| Command::Register {
                account: account.clone(),
                claim,
                home,
                device_key,
                device,
                login: Default::default(),
            })
            .into(),
        Command::Open { ticket, device_key, method, requester, key, .. } => {
            let devices = other_device(&requester.device).map(|device| Requester { device, ..requester.clone() });
            let moved = Requester { location: "Nice".into(), ..requester };
            let open = |requester| Command::Open {
                ticket,
                device_key,
                method: method.clone(),
                requester,
                key,
                terms: None,
                code_digest: None,
                context: None,
                session_lifetime_ms: 0,
            };
            devices.into_iter().chain([moved]).map(open).collect()
        }
        Command::Unlink { account, .. } => vec![Command::Unlink { account, session: unknown_session(6) }],
        Command::UnlinkOthers { account, set_version, .. } => {
            vec![Command::UnlinkOthers { account, keep: unknown_session(6), set_version }]
        }
        Command::SetLimit { account, .. } => vec![Command::SetLimit { account, limit: 6 }],
        Command::SignOutPrimary { account, end_companions, set_version, keeps_wait: false } => {
            vec![Command::SignOutPrimary { account, end_companions: !end_companions, set_version, keeps_wait: false }]
        }
        // An objection has the same arguments, so only the method tells it from an approval.
        Command::AccountRecovery { step: AccountRecoveryStep::Approve { recovery }, .. } => {
            [approve_step(2), AccountRecoveryStep::Cancel { recovery }].map(recovery_step).into()
        }
        Command::Pin { account, session, pinned } => vec![
            Command::Pin { account: account.clone(), session, pinned: !pinned },
            Command::Pin { account, session: unknown_session(6), pinned },
        ],
        Command::RotateDeviceKey { account, device_key, session } => vec![
            Command::RotateDeviceKey { account: account.clone(), session: unknown_session(6), device_key },
            Command::RotateDeviceKey { account, session, device_key: public_key(5) },
        ],
        Command::ReplacePrimary { account, device_key, device, keep_companions, ends } => {
            let replace = |device_key, device, keep_companions| {
                let account = account.clone();
                let ends = ends.clone();
                Command::ReplacePrimary { account, device_key, device, keep_companions, ends }
            };
            let named = other_device(&device).map(|other| replace(device_key, other, keep_companions));
            let rest = [replace(device_key, device.clone(), false), replace(public_key(5), device, keep_companions)];
            named.into_iter().chain(rest).collect()
        }
        Command::Approve { ticket, approval, envelope, number, .. } => tampered_approvals(&approval)
            .into_iter()
            .map(|(_, approval)| Command::Approve {
                ticket,
                approval,
                envelope: envelope.clone(),
                number,
                session_lifetime_ms: 0,
            })
            .collect(),
        _ => Vec::new(),
    }
}

/// Copies of the approval, each with one field changed.
fn tampered_approvals(approval: &Approval) -> Vec<(&'static str, Approval)> {
    let a = || approval.clone();
    let kind = match approval.kind {
        ApprovalKind::Link => ApprovalKind::LinkReplacing(unknown_session(6)),
        ApprovalKind::LinkReplacing(_) => ApprovalKind::Link,
    };
    let mut signature = approval.signature;
    signature.0[5] ^= 1;
    vec![
        ("operation", Approval { kind, ..a() }),
        ("victim", Approval { kind: ApprovalKind::LinkReplacing(unknown_session(9)), ..a() }),
        ("account", Approval { account: account(7), ..a() }),
        ("epoch", Approval { auth_epoch: 2, ..a() }),
        ("ticket", Approval { ticket: TicketId([7; 16]), ..a() }),
        ("key", Approval { device_key_hash: Digest([7; 32]), ..a() }),
        ("approver", Approval { approver: unknown_session(7), ..a() }),
        ("envelope", Approval { envelope_hash: Digest([7; 32]), ..a() }),
        ("lifetime", Approval { lifetime_ms: 1, ..a() }),
        ("signature", Approval { signature, ..a() }),
    ]
}

#[test]
fn tampered_approval_is_rejected() {
    for kind in [ApprovalKind::Link, ApprovalKind::LinkReplacing(unknown_session(5))] {
        let fixture = Fixture::scanned();
        for (field, approval) in tampered_approvals(&fixture.approval(kind)) {
            assert_eq!(fixture.rejection(&fixture.approve(approval)), Rejection::ApprovalInvalid, "{field}");
        }
        let other_cluster = sign(fixture.approval(kind), &ClusterId([1; 16]), 1);
        assert_eq!(fixture.rejection(&fixture.approve(other_cluster)), Rejection::ApprovalInvalid);
        let other_key = sign(fixture.approval(kind), &CLUSTER, 2);
        assert_eq!(fixture.rejection(&fixture.approve(other_key)), Rejection::ApprovalInvalid);
    }
}

fn with_nonce(submission: &Submission, by: u8, nonce: &[u8]) -> Submission {
    let mut again = submission.clone();
    let (method, hash) = of_command(&again.envelope.command, again.reference.as_deref()).unwrap();
    let renewed = |proof: &mut DeviceProof, by| {
        let bare = DeviceProof { nonce: nonce.to_vec(), ..proof.clone() };
        *proof = resigned(by, &CLUSTER, method, bare, &hash);
    };
    again.proof.as_mut().into_iter().for_each(|proof| renewed(proof, by));
    again.possession.as_mut().into_iter().for_each(|proof| renewed(proof, 4));
    again
}

fn signer(name: &str) -> u8 {
    if matches!(name, "open" | "cancel") { 2 } else { 1 }
}

#[test]
fn stale_nonce_returns_a_fresh_one_for_the_retry() {
    for (name, mut fixture, submission) in valid_submissions() {
        let now_ms = fixture.shard.now();
        let ahead = now_ms + limits::NONCE_AHEAD_MS_MAX + 1;
        for bad in [
            Vec::new(),
            vec![7; 5],
            vec![0; NONCE_LEN],
            nonce(&TICKET_KEY, ShardId(101), now_ms).to_vec(),
            nonce(&TicketKey([1; 32]), SHARD, now_ms).to_vec(),
            nonce(&TICKET_KEY, SHARD, ahead).to_vec(),
        ] {
            let Rejection::NonceStale { nonce: fresh } =
                fixture.rejection(&with_nonce(&submission, signer(name), &bad))
            else {
                panic!("{name}: nonce {bad:?} was accepted");
            };
            assert_eq!(fresh, nonce(&TICKET_KEY, SHARD, now_ms), "{name}");
        }
        // Nothing was proposed or stored, so the same request id succeeds with the returned nonce.
        let again = with_nonce(&submission, signer(name), &nonce(&TICKET_KEY, SHARD, now_ms));
        let invocation = fixture.authenticate(&again).unwrap_or_else(|rejected| panic!("{name}: {rejected:?}"));
        assert_eq!(invocation.request, submission.envelope.request);
        let _ = fixture.shard.run(invocation);
        let answered = fixture.authenticate(&with_nonce(&submission, signer(name), b"")).unwrap_err();
        assert!(answered.log_index > 0, "{name}: a retry gets the stored reply regardless of its nonce");
        assert_eq!(answered.nonce, nonce(&TICKET_KEY, SHARD, now_ms), "the reply carries the next nonce");
    }
}

#[test]
fn replayed_request_never_runs_twice() {
    for (name, mut fixture, submission) in valid_submissions() {
        let invocation = fixture.authenticate(&submission).unwrap();
        let first = fixture.shard.run(invocation);
        // An approved ticket, and so the replies in it, would wait for its saga indefinitely.
        let _ = fixture.shard.by_cluster(Command::Settle { ticket: fixture.ticket, outcome: TicketOutcome::Expired });
        let is_stored = |key: &Key| match key {
            Key::Ticket(_) => crate::is_compact(),
            _ => matches!(key, Key::AccountReply(..) | Key::TicketReply(..)),
        };
        let stored = |fixture: &Fixture| fixture.shard.count(is_stored);
        // Replay the request every minute, until after the stored reply has expired.
        let mut left_ms = limits::RESULT_TTL_MS + HOUR_MS;
        while left_ms > 0 {
            let result = fixture.authenticate(&submission).unwrap_err();
            // It gets the stored reply or a rejection. The nonce is the last defence, not the only one.
            assert!(result.log_index > 0 || result.reply.is_err(), "{name}: {result:?} after {first:?}");
            fixture.shard.sleep(60_000);
            fixture.shard.tick(1);
            left_ms = left_ms.saturating_sub(60_000);
        }
        assert_eq!(stored(&fixture), 0, "{name}: the stored reply should have expired");
        let late = fixture.authenticate(&submission).unwrap_err();
        assert_eq!(late.log_index, 0, "{name}");
    }
}

#[test]
fn new_key_needs_proof_of_possession() {
    for (name, fixture, submission) in valid_manage_submissions().into_iter().filter(|(_, _, s)| s.possession.is_some())
    {
        let (method, hash) = of_command(&submission.envelope.command, None).unwrap();
        let good = submission.possession.clone().unwrap();
        let other = |proof: DeviceProof| Some(resigned(4, &CLUSTER, method, proof, &hash));
        for possession in [
            None,
            Some(resigned(1, &CLUSTER, method, good.clone(), &hash)),
            Some(resigned(4, &CLUSTER, method, good.clone(), &Digest([1; 32]))),
            Some(resigned(4, &ClusterId([1; 16]), method, good.clone(), &hash)),
            Some(resigned(4, &CLUSTER, request_hash::METHOD_REGISTER, good.clone(), &hash)),
            other(DeviceProof { account: Some(account(7)), ..good.clone() }),
            other(DeviceProof { session: Some(fixture.primary.id), ..good.clone() }),
            other(DeviceProof { request: request(99), ..good.clone() }),
            submission.proof.clone(),
        ] {
            let forged = Submission { possession, ..submission.clone() };
            assert_eq!(fixture.rejection(&forged), Rejection::ProofInvalid, "{name}");
        }
        let old = other(DeviceProof { nonce: Vec::new(), ..good.clone() });
        let stale = Submission { possession: old, ..submission.clone() };
        assert!(matches!(fixture.rejection(&stale), Rejection::NonceStale { .. }), "{name}");
        // An operator's certificate replaces the old primary's proof, never the new key's.
        let mut by_operator = Submission { proof: None, ..submission.clone() };
        by_operator.envelope.principal = operator();
        if name == "replace primary" {
            assert_eq!(fixture.authenticate(&by_operator).unwrap().principal, operator());
            by_operator.possession = None;
            assert_eq!(fixture.rejection(&by_operator), Rejection::ProofInvalid);
        } else {
            assert_eq!(fixture.rejection(&by_operator), Rejection::CallerNotAllowed);
        }
    }
}
