"""The decisions, with a manual clock and without a cluster."""

import asyncio
import json
import random
import re
from contextlib import suppress

import pytest
from support import ROOT, ManualClock, checkpoint, run

from kindred_server.checks import jose
from kindred_server.checks.checker import Checker, CheckSettings, Credentials
from kindred_server.checks.nonces import NONCE_TTL_MS, derive_key, issue_nonce, verify_nonce
from kindred_server.checks.replay import ReplayCache
from kindred_server.checks.state import State
from kindred_server.checks.url import Url, parse_public_urls
from kindred_server.checks.verdict import Refusal, Session

VECTORS = json.loads((ROOT / "tests/vectors/token-checks.json").read_text())
VALID_CASE = next(case for case in VECTORS["cases"] if case["verdict"] == "VALID" and case["dpop"])
DAY_MS = 24 * 3_600_000


def new_checker(case, line=None):
    clock = ManualClock(VECTORS["now_ms"] - DAY_MS)
    state = State(clock, case.get("enforce_locks", True))
    key = derive_key(bytes.fromhex(VECTORS["nonce_key"]))
    checker = Checker(state, CheckSettings(key, require_dpop=case["require_dpop"]))
    clock.elapsed_ms = DAY_MS
    state.apply({"type": "keys", "issuer": VECTORS["issuer"], "keys": VECTORS["keys"]})
    state.apply({"type": "revoked", "sessions": [{**entry, "keep_ms": DAY_MS} for entry in VECTORS["revoked"]]})
    suspended = [{"id": session, "keep_ms": DAY_MS} for session in VECTORS["suspended"]]
    state.apply({"type": "suspended", "source": 1, "sessions": suspended})
    for kind, field in (("key_floors", "sessions"), ("token_floors", "accounts")):
        state.apply({"type": kind, field: [{**floor, "keep_ms": DAY_MS} for floor in VECTORS[kind]]})
    state.apply(checkpoint(clock, case["sync_age_ms"]) | (line or {}))
    return checker


def decide(checker, case):
    authorizations = [] if case["authorization"] is None else [case["authorization"].encode()]
    credentials = Credentials.from_headers(authorizations, [proof.encode() for proof in case["dpop"]])
    try:
        session = run(checker.check_request(case["method"], Url.parse(case["url"]), credentials))
    except Refusal as refusal:
        assert re.fullmatch(r"[ !#-\[\]-~]+", refusal.advice)
        return {"verdict": refusal.verdict, "reason": refusal.reason}
    account = session.account.encode(errors="surrogateescape").hex()
    return {"verdict": "VALID", "reason": "", "account_hex": account, "session": session.id, "role": session.role}


@pytest.mark.parametrize("case", VECTORS["cases"], ids=lambda case: case["name"])
def test_shared_vector(case):
    checker = new_checker(case)
    result = [decide(checker, case) for _ in range(case["times"])][-1]
    assert result == {name: case.get(name) for name in result}


@pytest.mark.parametrize("name", ["authorization", "dpop"])
def test_a_changed_token_or_proof_is_refused_but_never_signed_out(name):
    rng = random.Random(1)
    case = VALID_CASE if name == "dpop" else {**VALID_CASE, "require_dpop": False}
    original = case["dpop"][0] if name == "dpop" else case["authorization"].partition(" ")[2]
    checker = new_checker(case)
    for _ in range(500):
        parts = [bytearray(jose.decode(part)) for part in original.split(".")]
        part = rng.choice(parts)
        at = rng.randrange(len(part))
        part[at : at + rng.randrange(4)] = rng.choice([b"", b'"', b"\xff", b"\\ud800", b"[" * 1200, b"0", b"{}"])
        changed = ".".join(jose.encode(part) for part in parts)
        if changed != original:
            result = decide(checker, {**case, name: [changed] if name == "dpop" else f"Bearer {changed}"})
            assert result["verdict"] in ("MALFORMED", "STALE", "PROOF_INVALID"), changed


def test_a_key_of_small_order_verifies_nothing():
    identity = (1).to_bytes(32, "little")
    key = jose.PublicKey({"kty": "OKP", "crv": "Ed25519", "x": jose.encode(identity)})
    assert not key.verifies("any message", identity + bytes(32))


def test_url_normalization_is_idempotent():
    rng = random.Random(2)
    pieces = ["/", ".", "..", "%2e", "%2F", "%", "%4", "a", "%41", "|", "é", "?", "#", " ", "%ff", ":"]
    for _ in range(2000):
        url = Url.parse("HTTPS://Chat.Example/" + "".join(rng.choices(pieces, k=rng.randrange(8))))
        assert Url.parse(f"https://chat.example:443{url.path}") == url
        assert not {".", ".."} & set(url.path.split("/"))


def test_a_host_header_cannot_hide_the_path():
    requested = Url.of_request("https", "chat.example/inbox?", b"/admin")
    assert requested.expected([]) == []


@pytest.mark.parametrize(
    ("path", "signed"),
    [("/me", ["/api/me"]), ("/api/me", ["/api/me", "/api/api/me"]), ("/", ["/api/", "/api"]), ("/apix", ["/api/apix"])],
)
def test_a_proxy_may_keep_or_remove_the_prefix(path, signed):
    expected = Url.parse(f"http://pod{path}").expected(parse_public_urls("https://chat.example/api/"))
    assert expected == [f"https://chat.example{each}" for each in signed]


def test_a_full_replay_cache_never_accepts_a_proof_twice():
    rng, cache = random.Random(3), ReplayCache(capacity=20)
    now_ms, proofs, accepted, refusals = 0, [], set(), set()
    for number in range(3000):
        now_ms += rng.choice([0, 10, 1000]) if number % 500 else NONCE_TTL_MS
        proofs.append((str(number), now_ms - rng.randrange(5000)))
        for jti, issued_ms in (proofs[-1], rng.choice(proofs[-60:])):
            try:
                cache.insert(jti.encode(), issued_ms, now_ms)
            except Refusal as refusal:
                refusals.add(refusal.reason or refusal.verdict)
            else:
                assert jti not in accepted
                accepted.add(jti)
    assert len(accepted) > 1000
    assert refusals == {"DPOP_REPLAYED", "DPOP_NONCE_STALE", "UNDETERMINED"}


def test_nonces_have_the_time_and_the_keys_of_the_cluster():
    old, new = (bytes([byte] * 32) for byte in (1, 2))
    state = State(ManualClock(DAY_MS))
    checker = Checker(state, CheckSettings(b"own"))
    for elapsed_ms, sent, kept in [
        (0, [old, new], [old, new]),
        (1, [new], [new, old]),
        (NONCE_TTL_MS + 1, [new], [new]),
    ]:
        state.clock.elapsed_ms = elapsed_ms
        state.apply({"type": "checkpoint", "now_ms": elapsed_ms, "nonce_keys": [key.hex() for key in sent]})
        assert verify_nonce(checker.nonce(), [derive_key(sent[0])], elapsed_ms) == elapsed_ms
        assert state.nonce_source.keys == [derive_key(key) for key in kept]


def test_a_process_serves_the_regions_whose_revocations_it_has():
    partial = {"oldest_age_ms": 7, "newest_age_ms": 0, "regions": ["eu"]}
    checker = new_checker(VALID_CASE, {"sync": None, "partial_sync": partial})
    other = next(case for case in VECTORS["cases"] if case["name"] == "second region")
    assert [decide(checker, case)["verdict"] for case in (other, VALID_CASE)] == ["UNDETERMINED", "VALID"]
    assert (checker.state.is_ready, checker.state.age_ms) == (True, 7)
    with pytest.raises(Refusal) as refused:
        checker.state.check(other["authorization"].split()[1], None)
    assert "region us.east are missing" in refused.value.advice


def test_a_nonce_from_the_future_is_explained_by_the_offset():
    with pytest.raises(Refusal) as refused:
        verify_nonce(issue_nonce(b"key", 9000), [b"key"], 0)
    assert "9 s ahead" in refused.value.advice


def verdict_of(state, session):
    refusal = state.refusal(Session("ann", session, None))
    return refusal and refusal.verdict


def test_notices_last_as_long_as_the_feed_says():
    clock = ManualClock(0)
    state = State(clock)

    def suspend(source, keep_ms):
        state.apply({"type": "suspended", "source": source, "sessions": [{"id": "s", "keep_ms": keep_ms}]})

    def verdict_at(elapsed_ms):
        clock.elapsed_ms = elapsed_ms
        state.apply(checkpoint(clock))
        return verdict_of(state, "s")

    assert verdict_of(state, "s") == "UNDETERMINED"
    suspend(1, 100)
    suspend(2, 1000)
    suspend(2, 0)
    assert [verdict_at(99), verdict_at(100)] == ["SUSPENDED", None]
    for keep_ms in (100, 400, 200):
        state.apply({"type": "revoked", "sessions": [{"id": "s", "reason": "SELF_LOGOUT", "keep_ms": keep_ms}]})
    assert [verdict_at(499), verdict_at(501)] == ["SIGNED_OUT", None]


def test_a_line_with_a_wrong_field_raises_only_value_error():
    rng, clock = random.Random(4), ManualClock(0)
    state = State(clock)
    entry = {"id": "s", "reason": "A\r\nB", "key_generation": 1, "keep_ms": 1}
    lines = [checkpoint(clock), {"type": "keys", "issuer": "", "keys": VECTORS["keys"]}, {"type": "unknown"}]
    lines += [{"type": kind, "source": 1, "sessions": [entry]} for kind in ("revoked", "suspended", "key_floors")]

    def damage(value):
        if rng.random() < 0.1:
            return rng.choice([None, True, -1, 10**400, "", [], {}, [None]])
        if isinstance(value, dict):
            return {name: damage(item) for name, item in value.items()}
        return [damage(item) for item in value] if isinstance(value, list) else value

    for _ in range(1000):
        with suppress(ValueError):
            state.apply({name: damage(value) for name, value in rng.choice(lines).items()})
    assert (verdict_of(state, "s"), state.refusal(Session("ann", "s", None)).reason) == ("SIGNED_OUT", "")


@pytest.mark.parametrize(
    ("kind", "field", "reason"),
    [("token_floors", "accounts", "TOKEN_EPOCH"), ("key_floors", "sessions", "TOKEN_ROTATED")],
)
def test_a_floor_ends_the_watch_of_an_earlier_token(kind, field, reason):
    state = new_checker(VALID_CASE).state
    session = state.check(VALID_CASE["authorization"].split()[1], None)
    floor = {"sub": "ann", "auth_epoch": 2, "lock": True, "id": session.id, "key_generation": 2, "keep_ms": DAY_MS}

    async def raise_floor():
        watch = asyncio.create_task(state.until_refused(session))
        await asyncio.sleep(0)
        state.apply({"type": kind, field: [floor]})
        return await watch

    assert run(raise_floor()).args[:2] == ("STALE", reason)


def test_a_lifetime_ends_a_watch_on_time_during_an_outage():
    state = new_checker(VALID_CASE).state
    session = Session("ann", "0" * 32, None, ends_at_s=VECTORS["now_ms"] // 1000 + 60)

    async def outlast():
        state.clock.elapsed_ms += 59_999
        watch = asyncio.create_task(state.until_refused(session))
        await asyncio.sleep(0)
        assert not watch.done()
        state.clock.elapsed_ms += 1
        return await watch

    assert run(outlast()).args[:2] == ("STALE", "TOKEN_EXPIRED")


def test_a_token_that_was_verified_still_follows_its_keys_and_its_revocation():
    state = new_checker(VALID_CASE).state
    token = VALID_CASE["authorization"].partition(" ")[2]
    session = state.check(token, None)
    state.apply({"type": "keys", "issuer": "another", "keys": VECTORS["keys"]})
    with pytest.raises(Refusal, match="TOKEN_ISSUER"):
        state.check(token, None)
    state.apply({"type": "keys", "issuer": VECTORS["issuer"], "keys": VECTORS["keys"]})
    assert state.check(token, None) == session
    state.apply({"type": "revoked", "sessions": [{"id": session.id, "reason": "A", "keep_ms": DAY_MS}]})
    with pytest.raises(Refusal, match="SIGNED_OUT"):
        state.check(token, None)


def test_a_stream_ends_when_its_signing_key_is_retired():
    state = new_checker(VALID_CASE).state
    session = state.check(VALID_CASE["authorization"].partition(" ")[2], None)

    async def retire():
        watch = asyncio.ensure_future(state.until_refused(session))
        await asyncio.sleep(0)
        state.apply({"type": "keys", "issuer": VECTORS["issuer"], "keys": [{**VECTORS["keys"][0], "kid": "eu.next"}]})
        return await asyncio.wait_for(watch, 60)

    assert asyncio.run(retire()).reason == "TOKEN_KEY"
