"""Kindred for Python backends.

- `Kindred` and `KindredMiddleware` check requests and WebSockets in this process. `session_of` returns the result.
- `Backend` calls the backend API and reads the event stream.
- `WebhookApp` and `verify_webhook` verify webhooks. The module `events` has the types of their events.
"""

from . import events
from .asgi.middleware import KindredMiddleware, session_of
from .asgi.webhook import WebhookApp
from .backend.client import Backend, RecoveryInfo, SessionInfo, SessionList
from .backend.event_stream import EventStream
from .checks.verdict import Role, Session
from .errors import BackendError, ConfigurationError, KindredError, WebhookError
from .events import Event
from .kindred import Kindred
from .webhooks import verify_webhook

__all__ = [
    "Backend",
    "BackendError",
    "ConfigurationError",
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
    "WebhookApp",
    "WebhookError",
    "events",
    "session_of",
    "verify_webhook",
]
