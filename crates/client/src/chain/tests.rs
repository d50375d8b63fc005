use super::*;
use kindred_wire::convert::raw;

fn ann() -> AccountId {
    AccountId::new(b"ann").unwrap()
}

fn session(n: u8) -> pb::SessionRecord {
    pb::SessionRecord {
        session: raw(&[n; 16]),
        seq: n.into(),
        device_key: raw(&[n; 32]),
        ..pb::SessionRecord::default()
    }
}

fn tombstone(n: u8) -> pb::Tombstone {
    let reason = pb::EndReason::SelfLogout.into();
    pb::Tombstone { session: Some(session(n)), reason, ..pb::Tombstone::default() }
}

/// Builds a correctly chained change for each `(added, ended)` pair.
fn history(steps: &[(&[u8], &[u8])]) -> Vec<pb::SetChange> {
    let mut digest = set_digest::empty(&ann());
    let mut changes = Vec::new();
    for ((added, ended), version) in steps.iter().zip(1..) {
        let mut change = pb::SetChange {
            version,
            added: added.iter().map(|n| session(*n)).collect(),
            ended: ended.iter().map(|n| tombstone(*n)).collect(),
            ..pb::SetChange::default()
        };
        digest = next_digest(&digest, &change).unwrap();
        change.digest = raw(digest.as_bytes());
        changes.push(change);
    }
    changes
}

fn four_changes() -> Vec<pb::SetChange> {
    history(&[(&[1], &[]), (&[2], &[]), (&[3], &[2]), (&[], &[3])])
}

fn snapshot(view: &View) -> pb::Snapshot {
    pb::Snapshot {
        sessions: view.sessions().keys().map(|id| session(id.0[0])).collect(),
        set_version: view.version(),
        set_digest: raw(view.digest().as_bytes()),
    }
}

fn view(steps: usize) -> View {
    let mut view = View::empty(&ann());
    view.advance(&four_changes()[..steps]).unwrap();
    view
}

#[test]
fn valid_chain_yields_the_set() {
    let batched = view(4);
    assert_eq!((batched.version(), batched.sessions().keys().next()), (4, Some(&SessionId([1; 16]))));
    assert_eq!(batched.sessions().len(), 1);
    let mut stepwise = View::empty(&ann());
    for change in four_changes() {
        stepwise.event(&Event::Change(change)).unwrap();
    }
    assert_eq!(stepwise, batched);
}

#[test]
fn tampered_change_is_rejected() {
    type Tamper = fn(&mut pb::SetChange);
    let tampers: [(&str, Tamper); 9] = [
        ("added session id", |c| c.added[0].session = raw(&[9; 16])),
        ("added session seq", |c| c.added[0].seq = 9),
        ("added device key", |c| c.added[0].device_key = raw(&[9; 32])),
        ("addition dropped", |c| c.added.clear()),
        ("extra addition", |c| c.added.push(session(9))),
        ("ended session seq", |c| c.ended[0].session.as_mut().unwrap().seq = 9),
        ("end reason", |c| c.ended[0].reason = pb::EndReason::AdminRevoked.into()),
        ("end dropped", |c| c.ended.clear()),
        ("digest", |c| c.digest = raw(&[9; 32])),
    ];
    for (what, tamper) in tampers {
        let mut changes = four_changes();
        let mut local = view(1);
        tamper(&mut changes[2]);
        let error = local.advance(&changes[1..]).unwrap_err();
        assert!(matches!(error, ChainError::OtherDigest { version: 3, .. }), "{what}: {error}");
        assert_eq!(local, view(1), "{what}: the view must not change");
    }
}

#[test]
fn gap_repeat_and_empty_change_are_rejected() {
    let changes = four_changes();
    assert_eq!(view(1).advance(&changes[2..]), Err(ChainError::Gap { expected: 2, told: 3 }));
    assert_eq!(view(2).advance(&changes[1..]), Err(ChainError::Gap { expected: 3, told: 2 }));
    let empty = pb::SetChange { version: 3, ..pb::SetChange::default() };
    assert_eq!(view(2).advance(&[empty]), Err(ChainError::Empty { version: 3 }));
    let at_max_version = View::from_parts(&ann(), u64::MAX, Digest([0; 32]), BTreeMap::new());
    assert!(matches!(at_max_version.clone().advance(&changes[..1]), Err(ChainError::Gap { .. })));
}

#[test]
fn valid_chain_with_inconsistent_sessions_is_rejected() {
    // The digests are correct, but a change ends an unknown session or adds a known one.
    let absent = history(&[(&[1], &[]), (&[], &[7])]);
    let twice = history(&[(&[1], &[]), (&[1], &[])]);
    for (changes, session) in [(absent, 7), (twice, 1)] {
        let error = View::empty(&ann()).advance(&changes).unwrap_err();
        assert_eq!(error, ChainError::OtherSessions { version: 2, session: SessionId([session; 16]) });
    }
}

#[test]
fn stale_or_conflicting_snapshot_is_rejected() {
    let old = snapshot(&view(2));
    let mut local = view(3);
    assert_eq!(local.replace(&old), Err(ChainError::WentBack { held: 3, told: 2 }));
    assert!(matches!(
        local.event(&Event::Heartbeat(pb::Heartbeat {
            set_version: 2,
            set_digest: old.set_digest.clone(),
            ..Default::default()
        })),
        Err(ChainError::WentBack { held: 3, told: 2 })
    ));
    let mut other = snapshot(&local);
    other.set_digest = raw(&[9; 32]);
    assert!(matches!(local.replace(&other), Err(ChainError::OtherDigest { version: 3, .. })));
    let mut fewer = snapshot(&local);
    fewer.sessions.pop();
    assert!(matches!(local.replace(&fewer), Err(ChainError::OtherSessions { version: 3, .. })));
    assert_eq!(local.replace(&snapshot(&view(4))), Ok(()));
    assert_eq!(local, view(4));
}

#[test]
fn reconcile_applies_only_consistent_replies() {
    let reply = |result| pb::ReconcileReply {
        result: Some(result),
        set_version: 4,
        set_digest: raw(view(4).digest().as_bytes()),
    };
    let behind = |changes: &[pb::SetChange], snapshot| {
        reply(Reconciled::Behind(pb::Behind { changes: changes.to_vec(), snapshot, ended: vec![] }))
    };
    for good in [behind(&four_changes()[2..], None), behind(&[], Some(snapshot(&view(4))))] {
        let mut local = view(2);
        local.apply_reconcile(&good).unwrap();
        assert_eq!(local, view(4));
    }
    // A false IN_SYNC, and incomplete changes.
    for bad in [reply(Reconciled::InSync(pb::InSync {})), behind(&four_changes()[2..3], None), behind(&[], None)] {
        let mut local = view(2);
        assert!(local.apply_reconcile(&bad).is_err());
        assert_eq!(local, view(2));
    }
    let mut local = view(2);
    let diverged = pb::Diverged { snapshot: Some(snapshot(&view(4))), ..pb::Diverged::default() };
    local.apply_reconcile(&reply(Reconciled::Diverged(diverged.clone()))).unwrap();
    assert_eq!(local, view(2), "DIVERGED must not change the view");
    local.adopt(&diverged.snapshot.unwrap()).unwrap();
    assert_eq!(local, view(4));
}
