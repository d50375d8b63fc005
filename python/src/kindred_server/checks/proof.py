"""The format and the signature of a DPoP proof (RFC 9449 §4.2)."""

from dataclasses import dataclass
from functools import lru_cache

from ..fields import Object, parse_object
from . import jose
from .verdict import bad_proof, malformed_proof

PROOF_BYTES_MAX = 8192
JTI_BYTES_MAX = 256
_CACHED_HEADER_BYTES_MAX = 512
# The members of a JWK that hold private or symmetric key material (RFC 7518 §6).
_PRIVATE_MEMBERS = {"d", "p", "q", "dp", "dq", "qi", "oth", "k"}
_KEY_KINDS = (("ES256", "EC", "P-256"), ("EdDSA", "OKP", "Ed25519"), ("Ed25519", "OKP", "Ed25519"))
_NOT_JWT = "it must be a JWT of three base64url parts without padding"


@dataclass(frozen=True)
class Proof:
    holder: str
    """The thumbprint of the key that has signed the proof."""
    id: str
    method: str
    url: str
    token_hash: str | None
    nonce: str | None


def verify_proof(text: str) -> Proof:
    """Verifies a proof with the key in its header, or raises Refusal."""
    if len(text) > PROOF_BYTES_MAX:
        raise malformed_proof(f"it must be at most {PROOF_BYTES_MAX} bytes long")
    signed, _, signature = text.rpartition(".")
    header, dot, payload = signed.partition(".")
    if not dot:
        raise malformed_proof(_NOT_JWT)
    key = _cached_key(header) if len(header) <= _CACHED_HEADER_BYTES_MAX else _header_key(_object(header))
    proof = _claims(_object(payload), key.thumbprint)
    try:
        is_signed = key.verifies(signed, jose.decode(signature, 64))
    except ValueError:
        is_signed = False
    if not is_signed:
        raise bad_proof("DPOP_SIGNATURE")
    return proof


@lru_cache(jose.CACHED_DEVICES_MAX)
def _cached_key(header: str) -> jose.PublicKey:
    """All proofs of a device have the same header."""
    return _header_key(_object(header))


def _object(part: str) -> Object:
    try:
        return parse_object(jose.decode(part))
    except ValueError:
        raise malformed_proof(_NOT_JWT) from None


def _text(source: Object, name: str) -> str | None:
    value = source.get(name)
    return value if isinstance(value, str) else None


def _header_key(header: Object) -> jose.PublicKey:
    # `typ` is a media type, whose case and `application/` prefix do not matter (RFC 7515 §4.1.9).
    if (_text(header, "typ") or "").lower() not in ("dpop+jwt", "application/dpop+jwt"):
        raise malformed_proof("typ must be dpop+jwt")
    if "crit" in header:
        raise malformed_proof("crit must be absent, because no extension is supported")
    jwk = header.get("jwk")
    if not isinstance(jwk, dict):
        raise malformed_proof("jwk must hold the device's public key")
    if not _PRIVATE_MEMBERS.isdisjoint(jwk):
        raise malformed_proof("jwk must not contain a private key; replace the device key")
    if (header.get("alg"), jwk.get("kty"), jwk.get("crv")) not in _KEY_KINDS:
        raise malformed_proof("alg must be ES256 with a P-256 jwk, or EdDSA or Ed25519 with an Ed25519 jwk")
    try:
        return jose.PublicKey(jwk)
    except ValueError:
        cause = "jwk must be a point on its curve, with 32 bytes of base64url for each coordinate"
        raise malformed_proof(cause) from None


def _claims(payload: Object, holder: str) -> Proof:
    proof_id, method, url = _text(payload, "jti"), _text(payload, "htm"), _text(payload, "htu")
    if not proof_id or len(proof_id.encode()) > JTI_BYTES_MAX:
        raise malformed_proof(f"jti must be a string of 1 to {JTI_BYTES_MAX} bytes")
    if method is None:
        raise malformed_proof("htm must be the method of the request")
    if url is None:
        raise malformed_proof("htu must be the URL of the request")
    # The nonce dates a proof, so the value of `iat` does not matter.
    if type(payload.get("iat")) not in (int, float):
        raise malformed_proof("iat must be a number of seconds since 1970")
    return Proof(holder, proof_id, method, url, _text(payload, "ath"), _text(payload, "nonce"))
