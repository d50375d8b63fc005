"""Public keys and base64url.

PyJWT imports the keys and verifies the signatures. Its parser is not used, because it accepts several spellings of one
token, and the reason of a refusal depends on the order of the checks.
"""

import base64
import hashlib
import json

from jwt import PyJWK, PyJWTError

from ..fields import Object, field

# Active devices whose token and key are not read again for each request.
CACHED_DEVICES_MAX = 16_384

_FIELD_PRIME = 2**255 - 19
_ORDER_8_Y = int.from_bytes(bytes.fromhex("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"), "little")
_SMALL_ORDER_Y = {0, 1, _FIELD_PRIME - 1, _ORDER_8_Y, _FIELD_PRIME - _ORDER_8_Y}


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decode(text: str, length: int | None = None) -> bytes:
    """Raises ValueError unless `text` is the canonical encoding, without padding, of `length` bytes."""
    data = base64.urlsafe_b64decode(text + "==")
    if encode(data) != text or length not in (None, len(data)):
        raise ValueError("not base64url of the expected length")
    return data


def sha256(text: str) -> str:
    return encode(hashlib.sha256(text.encode()).digest())


class PublicKey:
    """An Ed25519 or P-256 key. The constructor raises ValueError for any other JWK."""

    def __init__(self, jwk: Object) -> None:
        kind = jwk.get("kty"), jwk.get("crv")
        if kind not in (("OKP", "Ed25519"), ("EC", "P-256")):
            raise ValueError("the key is neither Ed25519 nor P-256")
        self.is_ed25519 = kind[0] == "OKP"
        coordinates = ["x"] if self.is_ed25519 else ["x", "y"]
        required = {name: field(jwk, name, str) for name in ["crv", "kty", *coordinates]}
        self._point = b"".join(decode(required[name], 32) for name in coordinates)
        # RFC 7638.
        self.thumbprint = sha256(json.dumps(required, separators=(",", ":")))
        try:
            self._jwk = PyJWK(required)
        except PyJWTError as error:
            raise ValueError("the key is not a point on its curve") from error

    def verifies(self, message: str, signature: bytes) -> bool:
        if self.is_ed25519 and (_has_small_order(self._point) or _has_small_order(signature[:32])):
            return False
        return self._jwk.Algorithm.verify(message.encode(), self._jwk.key, signature)


def _has_small_order(point: bytes) -> bool:
    """Anyone can sign for such an Ed25519 key. OpenSSL accepts these points, and the cluster does not."""
    return int.from_bytes(point, "little") % 2**255 % _FIELD_PRIME in _SMALL_ORDER_Y
