//! Nonces and the replay cache, over time, restarts and replicas.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::Verdict;
use kindred_client::dpop::{Error, Freshness, IAT_LEEWAY_MS, NONCE_TTL_MS, NonceKey, Options, Verifier};
use kindred_core::id::KeyType;
use kindred_test_support::fuzz;
use kindred_wire::token::TokenError;

use super::{START_MS, TOKEN, TestClock, URL, device, present, request};

const DAY_MS: i64 = 86_400_000;

fn sign(clock: &Arc<TestClock>, nonce: Option<&str>) -> String {
    device(KeyType::Ed25519).sign_dpop(&clock.env(), "GET", URL, TOKEN, nonce)
}

/// A new proof with a fresh nonce from `issuer`.
fn fresh(clock: &Arc<TestClock>, issuer: &Verifier) -> String {
    sign(clock, issuer.nonce().as_deref())
}

fn shared() -> Options {
    Options { freshness: Freshness::SharedNonce(NonceKey::from_secret(&[7; 32]).unwrap()), ..Options::default() }
}

fn without_nonces() -> Options {
    Options { freshness: Freshness::IssuedAt, ..Options::default() }
}

#[test]
fn nonce_replaces_the_device_clock() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(Options::default());
    let missing = present(&verifier, &sign(&clock, None)).unwrap_err();
    assert!(missing.needs_nonce() && missing.challenge().starts_with("DPoP error=\"use_dpop_nonce\""), "{missing}");
    let nonce = verifier.nonce().unwrap();
    clock.advance(NONCE_TTL_MS);
    for wrong_ms in [-DAY_MS, DAY_MS] {
        let proof = sign(&TestClock::at(START_MS + wrong_ms), Some(&nonce));
        assert_eq!([present(&verifier, &proof), present(&verifier, &proof)], [Ok(()), Err(Error::Replayed)]);
    }
    clock.advance(1);
    assert_eq!(present(&verifier, &sign(&clock, Some(&nonce))), Err(Error::NonceStale));
    assert_eq!((present(&verifier, &fresh(&clock, &verifier)), verifier.remembered()), (Ok(()), 1));
}

#[test]
fn nonce_is_checked_before_the_signature() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(Options::default());
    let proof = fresh(&clock, &verifier);
    let unsigned = format!("{}.{}", proof.rsplit_once('.').unwrap().0, URL_SAFE_NO_PAD.encode([1; 64]));
    assert_eq!(present(&verifier, &unsigned), Err(Error::Signature));
    clock.advance(NONCE_TTL_MS + 1);
    assert_eq!(present(&verifier, &unsigned), Err(Error::NonceStale));
}

#[test]
fn stream_reopens_with_an_old_nonce_but_only_with_a_new_proof() {
    let open = |verifier: &Verifier, proof: &str| verifier.consume(verifier.verify_for_stream(&request(proof))?);
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(shared());
    let nonce = verifier.nonce();
    let early = sign(&clock, nonce.as_deref());
    let postdated = sign(&TestClock::at(START_MS + DAY_MS / 2), nonce.as_deref());
    assert_eq!(open(&verifier, &postdated), Ok(()));

    clock.advance(DAY_MS / 2);
    assert_eq!(open(&verifier, &postdated), Err(Error::Replayed));
    let restarted = clock.verifier(shared());
    let proof = sign(&clock, nonce.as_deref());
    assert_eq!([open(&restarted, &proof), open(&restarted, &proof)], [Ok(()), Err(Error::Replayed)]);
    assert_eq!([open(&restarted, &early), present(&restarted, &proof)], [Err(Error::NonceStale); 2]);
    assert_eq!(open(&clock.verifier(Options::default()), &proof), Err(Error::NonceUnknown));
    clock.advance(1);
    assert_eq!(open(&restarted, &sign(&clock, nonce.as_deref())), Err(Error::NonceStale));
}

#[test]
fn nonce_from_the_future_is_explained_by_the_offset() {
    let clock = TestClock::at(START_MS);
    let proof = sign(&clock, TestClock::at(START_MS + 9_000).verifier(shared()).nonce().as_deref());
    let verifier = clock.verifier(shared());
    let explanation = verifier.explain(&super::request(&proof), present(&verifier, &proof).unwrap_err());
    assert!(explanation.contains("9 s ahead"), "{explanation}");
}

#[test]
fn altered_nonces_are_refused() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(Options::default());
    let genuine = URL_SAFE_NO_PAD.decode(verifier.nonce().unwrap()).unwrap();
    for at in 0..genuine.len() {
        let mut flipped = genuine.clone();
        flipped[at] ^= 1;
        for nonce in [&flipped[..], &genuine[..at]] {
            let proof = sign(&clock, Some(&URL_SAFE_NO_PAD.encode(nonce)));
            assert_eq!(present(&verifier, &proof), Err(Error::NonceUnknown), "byte {at}");
        }
    }
}

#[test]
fn other_form_of_an_ecdsa_signature_is_a_replay() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(without_nonces());
    let proof = device(KeyType::P256).sign_dpop(&clock.env(), "GET", URL, TOKEN, None);
    let (signed, signature) = proof.rsplit_once('.').unwrap();
    let (r, s) =
        p256::ecdsa::Signature::from_slice(&URL_SAFE_NO_PAD.decode(signature).unwrap()).unwrap().split_scalars();
    let negated = p256::ecdsa::Signature::from_scalars(r, -s).unwrap();
    let twin = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(negated.to_bytes()));
    assert_eq!([present(&verifier, &proof), present(&verifier, &twin)], [Ok(()), Err(Error::Replayed)]);
}

#[test]
fn by_default_a_proof_is_useless_at_another_replica() {
    let clock = TestClock::at(START_MS);
    let [first, second] = [(); 2].map(|()| clock.verifier(Options::default()));
    let proof = fresh(&clock, &first);
    assert_eq!([present(&first, &proof), present(&second, &proof)], [Ok(()), Err(Error::NonceUnknown)]);
}

#[test]
fn replicas_with_one_key_serve_a_round_robin_client_from_their_start() {
    let clocks = [0, 4_000, -1_000].map(|skew_ms| TestClock::at(START_MS + skew_ms));
    let replicas = clocks.each_ref().map(|clock| clock.verifier(shared()));
    for issuer in &replicas {
        for replica in &replicas {
            assert_eq!(present(replica, &fresh(&clocks[0], issuer)), Ok(()));
        }
    }
}

#[test]
fn without_a_shared_key_a_restart_permits_no_replay() {
    for options in [Options::default(), without_nonces()] {
        let clock = TestClock::at(START_MS);
        let before = clock.verifier(options.clone());
        clock.advance(10_000);
        let proof = fresh(&clock, &before);
        assert_eq!(present(&before, &proof), Ok(()), "{options:?}");
        clock.advance(1);
        let after = clock.verifier(options.clone());
        for _ in 0..10 {
            assert!(present(&after, &proof).is_err(), "{options:?}");
            clock.advance(1_000);
            assert_eq!(present(&after, &fresh(&clock, &after)), Ok(()), "{options:?}");
        }
    }
}

#[test]
fn without_nonces_iat_must_be_near() {
    let clock = TestClock::at(START_MS - DAY_MS);
    let verifier = clock.verifier(without_nonces());
    clock.advance(DAY_MS);
    assert_eq!(verifier.nonce(), None);
    let at = |offset_ms: i64| present(&verifier, &sign(&TestClock::at(START_MS + offset_ms), Some("ignored")));
    assert_eq!([-IAT_LEEWAY_MS, IAT_LEEWAY_MS].map(at), [Ok(()); 2]);
    assert_eq!([-IAT_LEEWAY_MS - 1_000, IAT_LEEWAY_MS + 1_000].map(at), [Err(Error::IssuedAt); 2]);
}

#[test]
fn proofs_without_a_valid_token_take_no_space() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(Options::default());
    let refused = Verdict::Malformed(TokenError::Holder);
    assert_eq!(verifier.check(&request(&fresh(&clock, &verifier)), |_| refused.clone()), Ok(refused));
    assert_eq!(verifier.remembered(), 0);
}

#[test]
fn full_cache_expires_nonces_early() {
    let clock = TestClock::at(START_MS);
    let verifier = clock.verifier(Options { proofs_max: 1, ..Options::default() });
    let [first, unused] = [(); 2].map(|()| fresh(&clock, &verifier));
    assert_eq!([present(&verifier, &first), present(&verifier, &unused)], [Ok(()), Err(Error::Overloaded)]);
    clock.advance(10_001);
    assert_eq!(present(&verifier, &fresh(&clock, &verifier)), Ok(()));
    assert_eq!([present(&verifier, &first), present(&verifier, &unused)], [Err(Error::NonceStale); 2]);
}

#[test]
fn no_schedule_gets_a_proof_accepted_twice() {
    for (seed, options) in [(1, Options::default()), (2, shared()), (3, without_nonces())] {
        let mut random = fuzz::Random::new(seed);
        let clock = TestClock::at(START_MS);
        let verifier = clock.verifier(Options { proofs_max: 4, ..options });
        let mut proofs = vec![fresh(&clock, &verifier)];
        let mut accepted = Vec::new();
        for _ in 0..1_000 {
            let amount_ms = i64::try_from(random.below(20_000)).unwrap();
            match random.below(8) {
                0 => clock.advance(amount_ms),
                1 => clock.step(amount_ms - 8_000),
                2 | 3 => proofs.push(fresh(&clock, &verifier)),
                _ => {
                    let at = proofs.len() - 1 - random.below(proofs.len().min(12));
                    if present(&verifier, &proofs[at]).is_ok() {
                        assert!(!accepted.contains(&at), "seed {seed} accepted proof {at} twice");
                        accepted.push(at);
                    }
                }
            }
            assert!(verifier.remembered() <= 4);
        }
        assert!(accepted.len() > 20, "seed {seed} accepted only {} proofs", accepted.len());
    }
}

#[test]
fn replicas_agree_on_the_clusters_clock_and_through_its_correction() {
    let clocks = [DAY_MS, -DAY_MS].map(|wrong_ms| TestClock::at(START_MS + wrong_ms));
    let [a, b] = clocks.each_ref().map(|clock| clock.verifier(shared()));
    for (round, ahead_ms) in (1..).zip([DAY_MS, DAY_MS, 0]) {
        for (clock, verifier) in clocks.iter().zip([&a, &b]) {
            clock.advance(2 * NONCE_TTL_MS);
            verifier.follow_clock((START_MS + round * 2 * NONCE_TTL_MS + ahead_ms).unsigned_abs());
        }
        let proof = fresh(&clocks[0], &a);
        assert_eq!([present(&b, &proof), present(&b, &proof)], [Ok(()), Err(Error::Replayed)]);
    }
}
