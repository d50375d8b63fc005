"""The events of webhooks and of the event stream. Devices report their own names, so escape those for display."""

from dataclasses import dataclass
from datetime import datetime

from .fields import Object, field, optional


@dataclass(frozen=True)
class Device:
    name: str
    platform: str
    app_version: str


@dataclass(frozen=True)
class EventSession(Device):
    id: str
    role: str
    """Either "primary" or "companion"."""


@dataclass(frozen=True)
class Actor:
    """The author of a change: a "session" with an id, a "backend" with a name and reason, or a named "operator"."""

    type: str
    id: str | None
    name: str | None
    reason: str | None


@dataclass(frozen=True)
class Event:
    """An event may arrive more than once, with the same `id`. One of an unknown `type` has no subclass."""

    id: str
    type: str
    timestamp: datetime
    data: Object
    """The fields as they were sent, including unknown ones."""


@dataclass(frozen=True)
class Gap(Event):
    """Events up to `timestamp` are missing."""

    reason: str
    """Either "expired" or "rolled_back"."""


@dataclass(frozen=True)
class AccountEvent(Event):
    account: str
    """Spelled like `Session.account`."""
    sequence: int
    """Orders the events of one account."""

    @property
    def generation(self) -> int | None:
        """Like `Session.generation`. Events from before cluster version 4 have none."""
        return optional(self.data, "generation", int)


@dataclass(frozen=True)
class MembershipEvent(AccountEvent):
    set_version: int


@dataclass(frozen=True)
class AccountRegistered(MembershipEvent):
    session: EventSession


@dataclass(frozen=True)
class AccountDeleted(MembershipEvent):
    actor: Actor


@dataclass(frozen=True)
class AccountLocked(AccountEvent):
    actor: Actor


@dataclass(frozen=True)
class AccountUnlocked(AccountEvent):
    actor: Actor


@dataclass(frozen=True)
class SessionLinked(MembershipEvent):
    session: EventSession
    approver: str | None


@dataclass(frozen=True)
class SessionEnded(MembershipEvent):
    session: EventSession
    reason: str
    actor: Actor


@dataclass(frozen=True)
class PrimaryReplaced(MembershipEvent):
    session: EventSession
    """The new primary."""


@dataclass(frozen=True)
class RecoveryStarted(AccountEvent):
    recovery: str
    device: Device
    end_companions: bool
    wait_ms: int


@dataclass(frozen=True)
class RecoveryCancelled(AccountEvent):
    recovery: str
    actor: Actor


@dataclass(frozen=True)
class LinkRequested(AccountEvent):
    device: Device
    location: str


@dataclass(frozen=True)
class HandoffStalled(AccountEvent):
    session_id: str
    side: str
    """The silent side, either "source" or "companion"."""


def parse_event(source: Object) -> Event:
    """Raises ValueError if an event of a known type lacks a field."""
    kind, data = field(source, "type", str), field(source, "data", dict)
    event = (field(source, "id", str), kind, datetime.fromisoformat(field(source, "timestamp", str)), data)

    def text(name: str) -> str:
        return field(data, name, str)

    def account() -> tuple[str, int]:
        raw = optional(data, "account_hex", str)
        name = text("account") if raw is None else bytes.fromhex(raw).decode(errors="surrogateescape")
        return name, field(data, "sequence", int)

    def membership() -> tuple[str, int, int]:
        return *account(), field(data, "set_version", int)

    match kind:
        case "account.registered":
            return AccountRegistered(*event, *membership(), _session(data))
        case "account.deleted":
            return AccountDeleted(*event, *membership(), _actor(data))
        case "account.locked":
            return AccountLocked(*event, *account(), _actor(data))
        case "account.unlocked":
            return AccountUnlocked(*event, *account(), _actor(data))
        case "session.linked":
            return SessionLinked(*event, *membership(), _session(data), optional(data, "approver", str))
        case "session.ended":
            return SessionEnded(*event, *membership(), _session(data), text("reason"), _actor(data))
        case "primary.replaced":
            return PrimaryReplaced(*event, *membership(), _session(data))
        case "recovery.started":
            terms = field(data, "end_companions", bool), field(data, "wait_ms", int)
            return RecoveryStarted(*event, *account(), text("recovery"), _device(data), *terms)
        case "recovery.cancelled":
            return RecoveryCancelled(*event, *account(), text("recovery"), _actor(data))
        case "link.requested":
            return LinkRequested(*event, *account(), _device(data), text("location"))
        case "handoff.stalled":
            return HandoffStalled(*event, *account(), text("session_id"), text("side"))
        case "events.gap":
            return Gap(*event, text("reason"))
        case _:
            return Event(*event)


def _texts(source: Object, *names: str) -> list[str]:
    return [field(source, name, str) for name in names]


def _device(data: Object) -> Device:
    return Device(*_texts(field(data, "device", dict), "name", "platform", "app_version"))


def _session(data: Object) -> EventSession:
    return EventSession(*_texts(field(data, "session", dict), "name", "platform", "app_version", "id", "role"))


def _actor(data: Object) -> Actor:
    actor = field(data, "actor", dict)
    return Actor(field(actor, "type", str), *(optional(actor, name, str) for name in ("id", "name", "reason")))
