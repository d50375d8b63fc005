"""Ties a Django session to its login at Kindred's OpenID Connect provider.

mozilla-django-oidc has no back-channel logout, and its SessionRefresh checks only GET requests.
"""

import logging
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

from ..errors import ConfigurationError
from .process import PerProcess

TIMEOUT_S = 5
_ACCESS_TOKEN = "oidc_access_token"
_ID_TOKEN = "oidc_id_token"
# The `sub` and `exp` that the provider last confirmed.
_CONFIRMED = "kindred_login"
_log = logging.getLogger("kindred_server")


class DjangoOidcMiddleware:
    """For logins by `mozilla-django-oidc`: an unlink ends the Django session, and a logout ends the Kindred session.

    List it after `AuthenticationMiddleware`. It reads that library's settings, and needs no backend key.

    ```python
    MIDDLEWARE = [..., "kindred_server.DjangoOidcMiddleware"]
    OIDC_STORE_ACCESS_TOKEN = OIDC_STORE_ID_TOKEN = True
    ```

    Each request of such a login asks the provider about its access token, so the login lasts as long as that token. If
    the provider fails or is silent for 5 s, the login is accepted until the token expires. A suspension logs the user
    out, and so does a client secret that the provider refuses.
    """

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        settings = import_module("django.conf").settings
        for name in ("OIDC_STORE_ACCESS_TOKEN", "OIDC_STORE_ID_TOKEN"):
            if not getattr(settings, name, False):
                raise ConfigurationError(f"DjangoOidcMiddleware needs the login's tokens; set {name} = True")
        self._auth = import_module("django.contrib.auth")
        self._provider = _Provider(settings)
        self._get_response = get_response
        base = import_module("mozilla_django_oidc.auth").OIDCAuthenticationBackend
        paths = settings.AUTHENTICATION_BACKENDS
        self._backends = {path for path in paths if isinstance(self._auth.load_backend(path), base)}

    def __call__(self, request: Any) -> Any:
        if not self._is_accepted(request.session):
            self._auth.logout(request)
        id_token = request.session.get(_ID_TOKEN)
        response = self._get_response(request)
        # Every kind of logout flushes the session, including the one after a password change.
        if id_token and _ID_TOKEN not in request.session:
            self._provider.log_out(id_token)
        return response

    def _is_accepted(self, session: Any) -> bool:
        if _ACCESS_TOKEN not in session:
            return session.get(self._auth.BACKEND_SESSION_KEY) not in self._backends
        # The library also stores the tokens of a login that it refuses.
        if self._auth.SESSION_KEY not in session:
            del session[_ACCESS_TOKEN]
            return True
        confirmed = session.get(_CONFIRMED)
        login = self._provider.introspect(session[_ACCESS_TOKEN], in_outage=confirmed)
        if not login or time.time() >= login["exp"] or (confirmed and confirmed["sub"] != login["sub"]):
            return False
        if login != confirmed:
            session[_CONFIRMED] = login
        return True


class _Provider:
    """Connects as mozilla-django-oidc does, so that the same CAs and proxies apply."""

    def __init__(self, settings: Any) -> None:
        self._issuer = settings.OIDC_OP_TOKEN_ENDPOINT.removesuffix("/token")
        self._client = {"client_id": settings.OIDC_RP_CLIENT_ID, "client_secret": settings.OIDC_RP_CLIENT_SECRET}
        self._requests = import_module("requests")
        self._pool = PerProcess(self._requests.Session)
        self._options = {
            "verify": getattr(settings, "OIDC_VERIFY_SSL", True),
            "proxies": getattr(settings, "OIDC_PROXY", None),
            "timeout": TIMEOUT_S,
            "allow_redirects": False,
        }

    def introspect(self, token: str, in_outage: dict[str, Any] | None) -> dict[str, Any] | None:
        """Returns `sub` and `exp` (RFC 7662), or None if the login is refused."""
        url = f"{self._issuer}/introspect"
        try:
            response = self._pool.get().post(url, data={**self._client, "token": token}, **self._options)
            if response.status_code in (400, 401):
                _log.error("%s refuses this client; check OIDC_RP_CLIENT_ID and OIDC_RP_CLIENT_SECRET", url)
                return None
            # A suspension has status 503, as an outage may.
            if '"temporarily_unavailable"' in response.text:
                return None
            response.raise_for_status()
            answer = response.json()
        except self._requests.RequestException as error:
            _log.error("cannot check a login at %s (%s); unlinks have no effect until it answers", url, error)
            return in_outage
        return {"sub": answer["sub"], "exp": answer["exp"]} if answer.get("active") else None

    def log_out(self, id_token: str) -> None:
        url = f"{self._issuer}/logout"
        try:
            # Not through the pool, which would keep the answer's cookies.
            self._requests.get(url, params={"id_token_hint": id_token}, **self._options).raise_for_status()
        except self._requests.RequestException as error:
            # The error's own text has the token.
            cause = type(error).__name__ if error.response is None else f"status {error.response.status_code}"
            _log.error("cannot end a login at %s (%s); its device stays listed until it is unlinked", url, cause)
