"""Server nonces (RFC 9449 §9). A nonce is authenticated, not stored, so handing one out costs no memory.

Its format is base64url(issuer: 8 random bytes | time: 8 bytes, big-endian ms | 16 bytes of HMAC-SHA-256 of both).
"""

import hashlib
import hmac
import secrets
from collections.abc import Iterable

from ..errors import ConfigurationError
from . import jose
from .verdict import bad_proof, early_nonce

NONCE_TTL_MS = 5 * 60_000
CLOCK_SKEW_MS_MAX = 5_000
SECRET_BYTES_MIN = 32
_ISSUER = secrets.token_bytes(8)


def derive_key(secret: str | bytes) -> bytes:
    if isinstance(secret, str):
        # As in the sidecar's key file, copies that differ only in line breaks or indentation give the same key.
        secret = "".join(secret.removeprefix("\ufeff").split()).encode()
    if len(secret) < SECRET_BYTES_MIN:
        raise ConfigurationError(
            f"nonce_key has fewer than {SECRET_BYTES_MIN} bytes; create one with `openssl rand -hex 32`"
        )
    return hashlib.sha512(b"kindred dpop nonce key" + secret).digest()


def issue_nonce(key: bytes, now_ms: int) -> str:
    body = _ISSUER + now_ms.to_bytes(8, signed=True)
    return jose.encode(body + _tag(key, body))


def verify_nonce(nonce: str, keys: Iterable[bytes], now_ms: int) -> int:
    """Returns when `nonce` was issued, and raises Refusal unless it is current and genuine under one of the keys."""
    try:
        raw = jose.decode(nonce, 32)
    except ValueError:
        raise bad_proof("DPOP_NONCE_UNKNOWN") from None
    if not any(hmac.compare_digest(raw[16:], _tag(key, raw[:16])) for key in keys):
        raise bad_proof("DPOP_NONCE_UNKNOWN")
    issued_ms = int.from_bytes(raw[8:16], signed=True)
    if issued_ms - now_ms > CLOCK_SKEW_MS_MAX:
        raise early_nonce((issued_ms - now_ms) // 1000)
    if now_ms - issued_ms > NONCE_TTL_MS:
        raise bad_proof("DPOP_NONCE_STALE")
    return issued_ms


def _tag(key: bytes, body: bytes) -> bytes:
    return hmac.digest(key, body, "sha256")[:16]
