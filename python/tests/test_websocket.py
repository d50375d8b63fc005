import asyncio
import json
import time
from contextlib import aclosing

import pytest
from support import DEADLINE_S, ManualClock, challenged, checkpoint, close_frame, expect_ready, run

from kindred_server.asgi import websocket
from kindred_server.checks.checker import Checker, CheckSettings
from kindred_server.checks.state import FAIL_STATIC_MS, State


def test_a_socket_closes_when_its_session_ends(cluster, app_url):
    phone, url = cluster.register(), f"{app_url}/echo"
    laptop = cluster.link(phone)
    with laptop.socket(url) as ending, phone.socket(url, subprotocols=["other", "chat"]) as staying:
        expect_ready(ending)
        expect_ready(staying)
        assert staying.subprotocol == "chat"
        phone.cli("unlink", laptop.session)
        assert close_frame(ending) == (4401, "SIGNED_OUT USER_UNLINKED_FROM_PRIMARY")
        staying.send("hello")
        assert staying.recv(DEADLINE_S) == f"{phone.session} hello"
    with laptop.socket(url) as refused:
        assert close_frame(refused) == (4401, "SIGNED_OUT USER_UNLINKED_FROM_PRIMARY")


def test_a_proof_is_for_one_connection_and_url(app_url, phone):
    url = f"{app_url}/echo"
    with challenged(url) as (first, nonce), challenged(url) as (second, _):
        second.send(phone.proof_message(url, nonce))
        assert close_frame(second) == (4400, "PROOF_INVALID DPOP_NONCE_UNKNOWN")
        first.send(phone.proof_message(f"{app_url}/other", nonce))
        assert close_frame(first) == (4400, "PROOF_INVALID DPOP_URL")


@pytest.mark.parametrize("message", ["hello", b"binary", '{"kindred":"proof","token":1,"dpop":""}', None])
def test_another_first_message_closes_the_socket(app_url, phone, message):
    url = f"{app_url}/echo"
    with challenged(url) as (opened, nonce):
        opened.send(message or phone.proof_message(url, nonce) + " " * websocket.PROOF_MESSAGE_BYTES_MAX)
        assert close_frame(opened) == (4400, "NO_TOKEN")


def test_a_silent_client_is_closed(app_url, monkeypatch):
    monkeypatch.setattr(websocket, "PROOF_TIMEOUT_S", 0.05)
    with challenged(f"{app_url}/echo") as (opened, _):
        assert close_frame(opened) == (4400, "NO_TOKEN")


def test_a_socket_that_the_app_rejects_is_never_ready(app_url, phone):
    with phone.socket(f"{app_url}/no-route") as opened:
        assert close_frame(opened) == (1000, "")


def suspend(state, session):
    state.apply({"type": "suspended", "source": 1, "sessions": [{"id": session, "keep_ms": 1000}]})


def outlast_the_fail_static_period(state, session):
    state.clock.elapsed_ms += FAIL_STATIC_MS


@pytest.mark.parametrize(
    ("change", "code", "reason"), [(suspend, 4403, "SUSPENDED"), (outlast_the_fail_static_period, 1013, "UNDETERMINED")]
)
def test_doubt_closes_a_socket_and_cuts_off_the_app(cluster, phone, change, code, reason):
    """A local cluster can produce neither change, so the test applies them to a state with the cluster's keys."""
    state = State(ManualClock(time.time_ns() // 1_000_000))
    incoming, outgoing, is_closed = asyncio.Queue(), asyncio.Queue(), asyncio.Event()

    async def app(scope, receive, send):
        assert await receive() == {"type": "websocket.connect"}
        await send({"type": "websocket.accept"})
        await is_closed.wait()
        assert await receive() == {"type": "websocket.disconnect", "code": code, "reason": reason}
        await send({"type": "websocket.send", "text": "too late"})

    async def checker():
        return Checker(state, CheckSettings(b""))

    async def scenario():
        async with aclosing(cluster.backend().nodes.lines(cluster.urls[0], "/v1/follow", {})) as lines:
            state.apply(await anext(lines))
        state.apply(checkpoint(state.clock, FAIL_STATIC_MS - 20))
        socket = websocket.GuardedSocket(checker, incoming.get, outgoing.put)
        scope = {"scheme": "wss", "path": "/live", "headers": [(b"host", b"chat.example")]}
        serving = asyncio.create_task(socket.serve(app, scope, []))
        incoming.put_nowait({"type": "websocket.connect"})
        assert (await outgoing.get())["type"] == "websocket.accept"
        nonce = json.loads((await outgoing.get())["text"])["nonce"]
        for text in (phone.proof_message("https://chat.example/live", nonce), "still queued at the close"):
            incoming.put_nowait({"type": "websocket.receive", "text": text})
        assert json.loads((await outgoing.get())["text"]) == {"kindred": "ready"}
        change(state, phone.session)
        assert await outgoing.get() == {"type": "websocket.close", "code": code, "reason": reason}
        is_closed.set()
        await serving
        assert outgoing.empty()

    run(scenario())
