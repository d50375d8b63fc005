"""Kindred for Python backends. It needs Python 3.11 or later.

| To | Use |
|---|---|
| Admit only requests and WebSockets with a valid session | `Kindred`, `KindredMiddleware` and `session_of` |
| Do that for requests in Flask or Django | `SyncKindred` with `WsgiMiddleware` or `DjangoMiddleware` |
| Make an unlink end a Django login by OpenID Connect | `DjangoOidcMiddleware` |
| Sign devices out after a password change | `Backend.revoke_access` |
| List sessions, or lock or delete an account | `Backend`, or `SyncBackend` without asyncio |
| Receive webhooks | `WebhookApp`, or `verify_webhook` without ASGI |
| Read events without a webhook | `Backend.events` |

The module `kindred_server.events` has the types of the events. The package logs to the logger named "kindred_server".
"""

from . import events
from .asgi.middleware import KindredMiddleware
from .asgi.webhook import WebhookApp
from .backend.client import Backend, RecoveryInfo, SessionInfo, SessionList
from .backend.event_stream import EventStream
from .checks.verdict import Role as _Role
from .checks.verdict import Session
from .errors import BackendError, ConfigurationError, KindredError, WebhookError
from .events import Event
from .guard import session_of
from .kindred import Kindred
from .sync.backend import SyncBackend
from .sync.django import DjangoMiddleware
from .sync.django_oidc import DjangoOidcMiddleware
from .sync.kindred import CheckResult, SyncKindred
from .sync.wsgi import WsgiMiddleware
from .webhooks import verify_webhook

# pdoc finds the docstring of an alias only in the module that exports it.
Role = _Role
"""The primary is the device that approves links, usually a phone. A companion is a device that was linked."""

__all__ = [
    "Backend",
    "BackendError",
    "CheckResult",
    "ConfigurationError",
    "DjangoMiddleware",
    "DjangoOidcMiddleware",
    "Event",
    "EventStream",
    "Kindred",
    "KindredError",
    "KindredMiddleware",
    "RecoveryInfo",
    "Role",
    "Session",
    "SessionInfo",
    "SessionList",
    "SyncBackend",
    "SyncKindred",
    "WebhookApp",
    "WebhookError",
    "WsgiMiddleware",
    "events",
    "session_of",
    "verify_webhook",
]
