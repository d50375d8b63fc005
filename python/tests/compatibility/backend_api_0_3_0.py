"""Uses every call of the backend API of release 0.3.0, and its webhooks, without Kindred's package. Never edit this."""

import json
from collections.abc import Callable
from typing import Any

import httpx
from standardwebhooks import Webhook

Object = dict[str, Any]

SESSION = {"id": str, "role": str, "name": str, "platform": str, "app_version": str}
EVENT = {"id": str, "type": str, "timestamp": str, "data": {"account": str, "sequence": int}}


def expect(actual: Any, shape: Any) -> None:
    """A shape is a type, a value, or an object of shapes. The actual object may have more keys."""
    if isinstance(shape, dict):
        for key, value in shape.items():
            expect(actual[key], value)
    else:
        assert isinstance(actual, shape) if isinstance(shape, type) else actual == shape, (actual, shape)


def call(http: httpx.Client, name: str, status: int = 200, **body: Any) -> Any:
    response = http.post(f"/v1/{name}", json=body)
    assert response.status_code == status, response.text
    return response.json()


def stream(http: httpx.Client, name: str, is_last: Callable[[Object], bool], **body: Any) -> list[Object]:
    lines = []
    with http.stream("POST", f"/v1/{name}", json=body) as response:
        assert response.headers["content-type"] == "application/x-ndjson"
        for line in response.iter_lines():
            lines.append(json.loads(line))
            if is_last(lines[-1]):
                return lines
    raise AssertionError(f"the stream has ended after {lines}")


def run(url: str, key: str, account: str) -> None:
    """The account must have one companion."""
    with httpx.Client(base_url=url, trust_env=False, timeout=60) as http:
        assert "/v1/sign-out-all" in http.get("/openapi.json").json()["paths"]
        refusal = call(http, "list-sessions", 401, account=account)
        expect(refusal, {"reason": "CALLER_NOT_ALLOWED", "message": str, "retryable": False})
        http.headers["authorization"] = f"Bearer {key}"
        expect(call(http, "lock", 400, account=account), {"reason": "INVALID_REQUEST"})
        expect(call(http, "list-sessions", 404, account=f"{account}-unknown"), {"reason": "ACCOUNT_NOT_FOUND"})

        followed = stream(http, "follow", lambda line: "sync" in line)
        expect(followed[0], {"type": "keys", "issuer": str, "keys": list})
        expect(
            followed[-1], {"type": "checkpoint", "now_ms": int, "sync": {"oldest_age_ms": int, "newest_age_ms": int}}
        )
        primary, companion = end_account(http, account)
        revoked = stream(http, "follow", lambda line: companion in str(line), cursor=followed[-1]["cursor"])[-1]
        assert revoked["type"] == "revoked"
        expect(revoked["sessions"][0], {"id": str, "reason": str, "keep_ms": int})
        read_events(http, account, primary, companion)


def end_account(http: httpx.Client, account: str) -> tuple[str, str]:
    call(http, "lock", account=account, reason="review")
    listed = call(http, "list-sessions", account=account)
    assert listed["locked"] is True
    for session, role in zip(listed["sessions"], ["primary", "companion"], strict=True):
        expect(session, {**SESSION, "role": role, "linked_at_ms": int, "last_seen_at_ms": int})
    call(http, "unlock", account=account, reason="review")
    primary, companion = (session["id"] for session in listed["sessions"])
    ended = call(http, "sign-out", account=account, session=companion, reason="lost", compromised=True)
    assert ended["sessions"] == [companion]
    assert call(http, "sign-out-all", account=account, reason="password_changed", keep_primary=True)["sessions"] == []
    assert call(http, "delete-account", account=account, reason="left")["sessions"] == [primary]
    return primary, companion


def read_events(http: httpx.Client, account: str, primary: str, companion: str) -> None:
    def is_own(line: Object) -> bool:
        return bool(line.get("data", {}).get("account") == account)

    lines = stream(http, "events", lambda line: is_own(line) and line["type"] == "account.deleted", since_ms=0)
    actor = {"type": "backend", "name": str, "reason": "left"}
    expected: list[tuple[str, Object]] = [
        ("account.registered", {"session": {**SESSION, "id": primary}}),
        ("session.linked", {"session": {**SESSION, "id": companion}, "approver": primary}),
        ("session.ended", {"session": SESSION, "reason": "CREDENTIAL_COMPROMISED"}),
        ("session.ended", {"session": SESSION, "reason": "ACCOUNT_DELETED", "actor": actor}),
        ("account.deleted", {"actor": actor}),
    ]
    for event, (kind, data) in zip(filter(is_own, lines), expected, strict=True):
        expect(event, EVENT)
        expect(event, {"type": kind, "data": {**data, "set_version": int}})


def receive_webhook(body: bytes, headers: dict[str, str], secret: str) -> None:
    expect(Webhook(secret).verify(body, headers), {**EVENT, "id": headers["webhook-id"]})
