import json
from datetime import UTC, datetime, timedelta

import pytest
from standardwebhooks import Webhook
from support import HTTP, serve, wait_for

from kindred_server import Event, WebhookApp, WebhookError, events, verify_webhook
from kindred_server.asgi.webhook import BODY_BYTES_MAX

OTHER_SECRET = "whsec_" + "A" * 32


@pytest.fixture(scope="module")
def secret(cluster):
    return cluster.description["webhook"]["secret"]


@pytest.fixture
def phone(cluster):
    """A new one for each test, because a delivery can be verified for only five minutes."""
    return cluster.register()


@pytest.fixture
def delivery(deliveries, phone):
    return wait_for(lambda: next((each for each in deliveries if phone.session.encode() in each[0]), None))


def signed(body, age=timedelta()):
    time = datetime.now(UTC) - age
    signature = Webhook(OTHER_SECRET).sign("evt_1", time, body)
    return body, {
        "Webhook-Id": "evt_1",
        "Webhook-Timestamp": str(int(time.timestamp())),
        "Webhook-Signature": signature,
    }


def test_the_official_library_verifies_every_delivery(deliveries, delivery, secret, phone):
    for body, headers in deliveries:
        sent = datetime.fromtimestamp(int(headers["webhook-timestamp"]), UTC)
        assert headers["webhook-signature"] == Webhook(secret).sign(headers["webhook-id"], sent, body.decode())
        event = verify_webhook(*signed(body), OTHER_SECRET)
        assert event.id == headers["webhook-id"]
        assert isinstance(event, events.AccountEvent)
    event = verify_webhook(*delivery, secret)
    assert Webhook(secret).verify(*delivery)["id"] == event.id
    assert isinstance(event, events.AccountRegistered)
    assert (event.account, event.session.id, event.session.role) == (phone.account, phone.session, "primary")


def test_the_secret_may_be_the_text_of_the_secret_file(delivery, secret):
    text = f"\ufeff# rotation\r\n{OTHER_SECRET} # next\r\n\r\n{secret}\r\n"
    assert verify_webhook(*delivery, text).id == delivery[1]["webhook-id"]
    with pytest.raises(WebhookError, match="No matching signature"):
        verify_webhook(*delivery, text.replace(secret, f"{OTHER_SECRET} # {secret}"))


def test_a_delivery_that_is_not_genuine_is_refused(delivery, secret):
    body, headers = delivery
    for arguments, cause in [
        ((body + b" ", headers, secret), "No matching signature"),
        ((body, headers, OTHER_SECRET), "No matching signature"),
        ((body, {}, secret), "Missing required headers"),
        ((*signed(body, timedelta(minutes=6)), OTHER_SECRET), r"too old.* \d+ s behind"),
        ((*signed(b"{}"), OTHER_SECRET), "not an event"),
    ]:
        with pytest.raises(WebhookError, match=cause):
            verify_webhook(*arguments)


def test_the_endpoint_acknowledges_only_what_the_handler_has_finished(delivery, secret):
    (body, headers), handled = delivery, []
    headers = {name: value for name, value in headers.items() if name.startswith("webhook-")}

    async def fail_once(event):
        handled.append(event.id)
        if len(handled) == 1:
            raise RuntimeError("the database is down")

    with serve(WebhookApp(fail_once, secret)) as url:
        bodies = [body, body, body + b" ", bytes(BODY_BYTES_MAX + 1)]
        assert [HTTP.post(url, content=each, headers=headers).status_code for each in bodies] == [500, 200, 400, 413]
        assert HTTP.get(url).status_code == 405
    assert handled == [headers["webhook-id"]] * 2


DEVICE = {"name": "n", "platform": "p", "app_version": "1"}
SESSION = {**DEVICE, "id": "s", "role": "primary"}


@pytest.mark.parametrize(
    ("name", "data", "kind", "attribute", "value"),
    [
        ("primary.replaced", {"session": SESSION}, events.PrimaryReplaced, "session", events.EventSession(**SESSION)),
        ("link.requested", {"device": DEVICE, "location": "Oslo"}, events.LinkRequested, "location", "Oslo"),
        ("handoff.stalled", {"session_id": "s", "side": "source"}, events.HandoffStalled, "side", "source"),
        ("events.gap", {"reason": "expired"}, events.Gap, "reason", "expired"),
        ("not.yet.known", {}, Event, "type", "not.yet.known"),
    ],
)
def test_rare_and_unknown_events(name, data, kind, attribute, value):
    data = {"account": "a", "sequence": 1, "set_version": 2, "unknown": [], **data}
    body = json.dumps({"id": "evt_1", "type": name, "timestamp": "2026-01-02T03:04:05.678Z", "data": data}).encode()
    event = verify_webhook(*signed(body), OTHER_SECRET)
    assert (type(event), getattr(event, attribute), event.data) == (kind, value, data)


@pytest.mark.parametrize(
    ("name", "kind", "end"),
    [
        ("fault.started", events.FaultStarted, {}),
        ("fault.updated", events.FaultUpdated, {}),
        ("fault.ended", events.FaultEnded, {"ended_ms": 5, "record_lost": True}),
    ],
)
def test_fault_events(name, kind, end):
    fields = {"fault": "f", "state": "active", "severity": "outage", "cause": "c", "next_step": "n", "tickets": ["0a"]}
    fields |= {"sequence": 1, "users": 2, "started_ms": 3, "detected_ms": 4, **end}
    data = {"ended_ms": None, "record_lost": False, **fields}
    body = json.dumps({"id": "evt_1", "type": name, "timestamp": "2026-01-02T03:04:05.678Z", "data": data}).encode()
    event = verify_webhook(*signed(body), OTHER_SECRET)
    assert event == kind("evt_1", name, event.timestamp, data, **fields)


@pytest.mark.parametrize(("fields", "expected"), [({}, (False, None)), ({"joined": True, "lifetime_ms": 9}, (True, 9))])
def test_sessions_of_old_and_new_nodes(fields, expected):
    data = {"account": "a", "sequence": 1, "set_version": 2, "approver": None, "session": SESSION | fields}
    event = events.parse_event({"id": "1", "type": "session.linked", "timestamp": "2026-01-02T03:04:05Z", "data": data})
    assert (event.session.joined, event.session.lifetime_ms) == expected
