"""The format and the signature of a session token."""

import re
from dataclasses import dataclass
from functools import lru_cache, partial
from urllib.parse import quote, unquote_to_bytes

from ..fields import Object, field, items, optional, parse_object, unsigned
from . import jose
from .verdict import Role, Session, bad_token

TOKEN_BYTES_MAX = 2048
ACCOUNT_BYTES_MAX = 64
_ROLES: tuple[Role, ...] = ("primary", "companion")


class _UnknownKey(Exception):
    """An exception, so that a stranger's tokens take no room in the cache."""


class KeySet:
    """It remembers the tokens that it has verified, and so a change of keys forgets them."""

    def __init__(self, issuer: str, keys: dict[str, jose.PublicKey]) -> None:
        self.issuer = issuer
        self.keys = keys
        self._verify = lru_cache(jose.CACHED_DEVICES_MAX)(partial(_verify, issuer, keys))

    @staticmethod
    def parse(source: Object) -> "KeySet":
        """Skips keys of other types, which cannot have signed a token."""
        jwks = [jwk for jwk in items(source, "keys", dict) if jwk.get("crv") == "Ed25519"]
        return KeySet(field(source, "issuer", str), {field(jwk, "kid", str): jose.PublicKey(jwk) for jwk in jwks})

    def verify(self, token: str) -> "Claims | None":
        """Returns None for an unknown key, and raises Refusal for any other fault. Expiry is left to the caller."""
        try:
            return self._verify(token)
        except _UnknownKey:
            return None
        except ValueError:
            raise bad_token("TOKEN_UNREADABLE") from None


@dataclass(frozen=True)
class Claims:
    session: Session
    region: str
    expires_s: int
    holder: str
    """The thumbprint of the device key."""


def _verify(own_issuer: str, keys: dict[str, jose.PublicKey], token: str) -> Claims:
    if len(token) > TOKEN_BYTES_MAX:
        raise ValueError("the token is too long")
    header, payload, signature = map(jose.decode, token.split("."))
    if len(signature) != 64:
        raise ValueError("the signature has the wrong length")
    kid = _key_id(header)
    key = keys.get(kid)
    if key is None:
        raise _UnknownKey
    if not key.verifies(token.rpartition(".")[0], signature):
        raise bad_token("TOKEN_SIGNATURE")

    claims = parse_object(payload)
    issuer, audience, region, session, subject, token_id, _ = (
        field(claims, name, str) for name in ("iss", "aud", "hr", "sid", "sub", "jti", "client_id")
    )
    numbers = {name: unsigned(claims, name) for name in ("exp", "iat", "rnw", "sv", "gen")}
    ends_at_s = None if claims.get("end") is None else unsigned(claims, "end")
    holder = field(field(claims, "cnf", dict), "jkt", str)
    if issuer != own_issuer:
        raise bad_token("TOKEN_ISSUER")

    jose.decode(token_id, 16)
    jose.decode(holder, 32)
    account = parse_subject(subject)
    if not re.fullmatch("[0-9a-f]{32}", session):
        raise ValueError("sid is not a session id")
    if audience not in ("kindred-edge", "kindred-jwt-only"):
        raise bad_token("TOKEN_AUDIENCE")
    if region != kid.rpartition(".")[0]:
        raise bad_token("TOKEN_REGION")
    if audience != "kindred-edge":
        raise bad_token("TOKEN_AUDIENCE")
    role = next((role for role in _ROLES if role == claims.get("device_role")), None)
    checked = Session(
        account,
        session,
        role,
        generation=optional(claims, "ag", int),
        auth_epoch=optional(claims, "ae", int) or 0,
        key_generation=numbers["gen"],
        ends_at_s=ends_at_s,
        signing_key=kid,
    )
    return Claims(checked, region, numbers["exp"], holder)


def _key_id(encoded: bytes) -> str:
    header = parse_object(encoded)
    kid = field(header, "kid", str)
    # The parser hides repeated members and escapes. Three members take twelve quotes.
    is_plain = encoded.count(b'"') == 12 and b"\\" not in encoded
    if header != {"alg": "EdDSA", "typ": "at+jwt", "kid": kid} or not is_plain:
        raise ValueError("the header is not that of a token")
    return kid


def parse_subject(subject: str) -> str:
    account = unquote_to_bytes(subject)
    if not 1 <= len(account) <= ACCOUNT_BYTES_MAX or quote(account, safe="!$&'()*+,;=@") != subject:
        raise ValueError("sub is not the canonical spelling of an account id")
    return account.decode(errors="surrogateescape")
