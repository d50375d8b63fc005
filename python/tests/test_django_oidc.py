"""The answers that a healthy provider does not give. examples/recipes tests the middleware with a real one."""

import json

import django
import pytest
from django.conf import settings
from django.contrib.auth import BACKEND_SESSION_KEY, SESSION_KEY, logout
from django.contrib.sessions.backends.signed_cookies import SessionStore
from django.http import HttpRequest
from django.test import override_settings
from starlette.responses import Response
from support import closed_port, serve

from kindred_server import ConfigurationError, DjangoOidcMiddleware

OIDC = "mozilla_django_oidc.auth.OIDCAuthenticationBackend"
PASSWORD = "django.contrib.auth.backends.ModelBackend"
TOKENS = {"oidc_access_token": "access", "oidc_id_token": "secret-id"}
ANN = {"active": True, "sub": "ann", "exp": 2**40}
LIVE = (200, json.dumps(ANN))


@pytest.fixture(scope="module", autouse=True)
def answers():
    queue = []

    async def provider(scope, receive, send):
        status, body = queue.pop(0)
        await Response(body, status)(scope, receive, send)

    with serve(provider, lifespan="off") as url:
        settings.configure(
            INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
            LOGGING_CONFIG=None,
            TIME_ZONE=None,
            AUTHENTICATION_BACKENDS=[PASSWORD, OIDC],
            OIDC_OP_TOKEN_ENDPOINT=f"{url}/token",
            OIDC_OP_USER_ENDPOINT=f"{url}/userinfo",
            OIDC_RP_CLIENT_ID="app",
            OIDC_RP_CLIENT_SECRET="secret",
            OIDC_STORE_ACCESS_TOKEN=True,
            OIDC_STORE_ID_TOKEN=True,
        )
        django.setup()
        yield queue


def logged_in(backend=OIDC, tokens=TOKENS):
    request = HttpRequest()
    request.session = SessionStore()
    request.session.update({SESSION_KEY: "1", BACKEND_SESSION_KEY: backend, **tokens})
    return request


def is_admitted(request):
    return DjangoOidcMiddleware(lambda request: SESSION_KEY in request.session)(request)


@pytest.mark.parametrize(
    ("status", "body", "is_kept"),
    [
        (503, "", True),
        (429, "", True),
        (200, "<h1>Maintenance</h1>", True),
        (200, '{"active":false}', False),
        (200, json.dumps(ANN | {"sub": "bob"}), False),
        (200, json.dumps(ANN | {"exp": 1}), False),
        (503, '{"error":"temporarily_unavailable"}', False),
        (401, '{"error":"invalid_client"}', False),
    ],
)
def test_a_confirmed_login_survives_only_an_outage(answers, status, body, is_kept):
    answers[:] = [LIVE, (status, body)]
    request = logged_in()
    assert [is_admitted(request), is_admitted(request)] == [True, is_kept]


def test_without_the_provider_a_new_login_is_refused_and_a_logout_works(answers, caplog):
    answers[:] = [LIVE]
    request = logged_in()
    assert is_admitted(request)
    with closed_port() as closed, override_settings(OIDC_OP_TOKEN_ENDPOINT=f"{closed}/token"):
        assert [is_admitted(request), is_admitted(logged_in())] == [True, False]
        DjangoOidcMiddleware(logout)(request)
    assert not is_admitted(request)
    assert "cannot end a login" in caplog.text and TOKENS["oidc_id_token"] not in caplog.text


def test_only_a_login_by_password_needs_no_token():
    assert [is_admitted(logged_in(backend, {})) for backend in (PASSWORD, OIDC)] == [True, False]


def test_a_refused_login_does_not_affect_a_later_one_by_password():
    request = logged_in(PASSWORD)
    del request.session[SESSION_KEY]
    assert not is_admitted(request)
    request.session[SESSION_KEY] = "1"
    assert is_admitted(request)


def test_a_missing_setting_is_named():
    with override_settings(OIDC_STORE_ID_TOKEN=False), pytest.raises(ConfigurationError, match="OIDC_STORE_ID_TOKEN"):
        is_admitted(logged_in())
