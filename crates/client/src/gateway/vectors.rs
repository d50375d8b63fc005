//! Runs `tests/vectors/token-checks.json`, which the packages for Node and Python also run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::id::{SessionId, hex, unhex};
use kindred_core::model::Role;
use kindred_wire::pb::edge::v1::{GetKeysReply, KeyFloor, SigningKey, TokenFloor};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::token::{self, TokenError, device_role};
use serde::Deserialize;

use super::Verdict;
use super::state::GatewayState;
use super::tests::{FakeEnv, env, new_state};
use crate::dpop::{self, Freshness, NonceKey, Request, Verifier, parse_authorization};
use crate::revocations::{EndedSession, FeedEvent, SuspendedSession};

const SHARD: u32 = 100;
/// How long each checker has run.
const DAY_MS: u64 = 86_400_000;

#[derive(Deserialize)]
struct Vectors {
    issuer: String,
    keys: Vec<Jwk>,
    now_ms: u64,
    nonce_key: String,
    revoked: Vec<Revoked>,
    suspended: Vec<String>,
    key_floors: Vec<SessionFloor>,
    token_floors: Vec<AccountFloor>,
    cases: Vec<Case>,
}

#[derive(Deserialize)]
struct Jwk {
    kid: String,
    x: String,
}

#[derive(Deserialize)]
struct Revoked {
    id: String,
    reason: String,
}

#[derive(Deserialize)]
struct SessionFloor {
    id: String,
    key_generation: u64,
}

#[derive(Deserialize)]
struct AccountFloor {
    sub: String,
    auth_epoch: u64,
    lock: bool,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    sync_age_ms: u64,
    require_dpop: bool,
    enforce_locks: Option<bool>,
    method: String,
    url: String,
    authorization: Option<String>,
    dpop: Vec<String>,
    times: usize,
    #[serde(flatten)]
    expected: Answer,
}

/// The result of a check, in the sidecar's words.
#[derive(Debug, Default, Deserialize, PartialEq)]
struct Answer {
    verdict: String,
    reason: String,
    account_hex: Option<String>,
    session: Option<String>,
    role: Option<String>,
}

fn session(text: &str) -> SessionId {
    SessionId::from_slice(&unhex(text).unwrap()).unwrap()
}

impl Vectors {
    /// Gives the state what a node would have sent.
    fn synchronize(&self, state: &GatewayState) {
        let keys = self.keys.iter().map(|Jwk { kid, x }| SigningKey {
            kid: kid.clone(),
            region: kid.rsplit_once('.').unwrap().0.to_owned(),
            public_key: URL_SAFE_NO_PAD.decode(x).unwrap().into(),
            ..SigningKey::default()
        });
        state.apply_keys(GetKeysReply { version: 1, keys: keys.collect(), issuer: self.issuer.clone() });
        let keep_ms = 2 * DAY_MS;
        for SessionFloor { id, key_generation } in &self.key_floors {
            let floor = KeyFloor { session: unhex(id).unwrap().into(), key_generation: *key_generation, keep_ms };
            state.floors.raise_key(&floor, state.now_ms());
        }
        for AccountFloor { sub, auth_epoch, lock } in &self.token_floors {
            let account = token::account(sub).unwrap().as_bytes().to_vec().into();
            state.floors.raise(&TokenFloor { account, auth_epoch: *auth_epoch, lock: *lock, keep_ms }, state.now_ms());
        }
        let ended = self.revoked.iter().map(|Revoked { id, reason }| {
            let reason = EndReason::from_str_name(reason).unwrap();
            EndedSession { session: session(id), seq: 2, reason, expired: false, log_index: 1, keep_ms }
        });
        let suspended = self.suspended.iter().map(|id| SuspendedSession { session: session(id), since_ms: 0, keep_ms });
        for event in [
            FeedEvent::Snapshot { shard: SHARD, sessions: ended.collect(), position: None },
            FeedEvent::Suspended { shard: SHARD, sessions: suspended.collect() },
            FeedEvent::Alive { shard: SHARD, age_ms: 0, key_set_version: 1 },
        ] {
            state.apply_event(event, &BTreeMap::new(), &BTreeSet::from([SHARD]));
        }
    }

    fn run(&self, case: &Case) -> Answer {
        let fake = FakeEnv::default();
        let set_clocks = |ago_ms: u64| {
            fake.monotonic_ms.store(DAY_MS - ago_ms, Ordering::Relaxed);
            fake.wall_ms.store(self.now_ms - ago_ms, Ordering::Relaxed);
        };
        set_clocks(DAY_MS);
        let freshness = Freshness::SharedNonce(NonceKey::from_secret(&unhex(&self.nonce_key).unwrap()).unwrap());
        let options = dpop::Options { required: case.require_dpop, freshness, ..dpop::Options::default() };
        let state = new_state(&fake);
        if case.enforce_locks == Some(false) {
            state.floors.ignore_locks();
        }
        let verifier = Verifier::new(&env(&fake), options);
        set_clocks(case.sync_age_ms);
        self.synchronize(&state);
        set_clocks(0);

        let Some((scheme, token)) = case.authorization.as_deref().and_then(parse_authorization) else {
            return answer("NO_TOKEN", "");
        };
        let proofs = case.dpop.iter().map(String::as_str).collect();
        let request = Request { method: &case.method, url: &case.url, scheme, token, proofs };
        let check = || verifier.check(&request, |holder| state.check(token, holder));
        (1..case.times).for_each(|_| drop(check()));
        let is_below_floor = || state.session(token).is_ok_and(|session| state.floors.denies(&session.account, token));
        match check() {
            Err(error) => answer("PROOF_INVALID", error.name()),
            Ok(Verdict::Valid(session)) => Answer {
                account_hex: Some(hex(session.account.as_bytes())),
                session: Some(session.id.to_string()),
                role: device_role(token).map(|role| if role == Role::Primary { "primary" } else { "companion" }.into()),
                ..answer("VALID", "")
            },
            Ok(Verdict::SignedOut(ended)) => answer("SIGNED_OUT", ended.reason.as_str_name()),
            Ok(Verdict::Suspended { .. }) => answer("SUSPENDED", ""),
            Ok(Verdict::Stale(TokenError::Expired)) if is_below_floor() => answer("STALE", "TOKEN_EPOCH"),
            Ok(Verdict::Stale(problem)) => answer("STALE", problem.proto().as_str_name()),
            Ok(Verdict::Malformed(problem)) => answer("MALFORMED", problem.proto().as_str_name()),
            Ok(Verdict::Undetermined { .. }) => answer("UNDETERMINED", ""),
        }
    }
}

fn answer(verdict: &str, reason: &str) -> Answer {
    Answer { verdict: verdict.to_owned(), reason: reason.to_owned(), ..Answer::default() }
}

#[test]
fn every_vector_gets_its_verdict() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/token-checks.json");
    let vectors: Vectors = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    let verdicts: BTreeSet<_> = vectors.cases.iter().map(|case| &case.expected.verdict).collect();
    assert_eq!(verdicts.len(), 8, "the vectors cover only {verdicts:?}");
    let results = vectors.cases.iter().map(|case| (case, vectors.run(case)));
    let wrong = results.filter(|(case, actual)| *actual != case.expected);
    let wrong: Vec<_> =
        wrong.map(|(case, actual)| format!("{}: {actual:?}, not {:?}", case.name, case.expected)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
