"""Tokens as nodes make them, for the test vectors: docs/reference/tokens.md."""

import json

from cryptography.hazmat.primitives.asymmetric import ec

from encoding import base64url, sha256

LIVES_S = {"kindred-edge": 24 * 3600, "kindred-jwt-only": 5 * 60}
PLAIN_IN_SUBJECT = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~!$&'()*+,;=@")


def thumbprint(device_key):
    """RFC 7638 of a key: SHA-256 over the required members in the order of the alphabet, without spaces."""
    if len(device_key) == 33:
        point = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), device_key).public_numbers()
        x, y = (base64url(number.to_bytes(32, "big")) for number in (point.x, point.y))
        return sha256(f'{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}'.encode())
    return sha256(f'{{"crv":"Ed25519","kty":"OKP","x":"{base64url(device_key)}"}}'.encode())


def key_id(region, public_key):
    """`kid` of a signing key: whose it is, and enough of its thumbprint to tell it from the next one."""
    return f"{region}.{base64url(thumbprint(public_key))[:16]}"


def subject(account):
    """An account's id as `sub`. Ids are bytes and claims are text, so there must be exactly one spelling of each."""
    return "".join(chr(byte) if byte in PLAIN_IN_SUBJECT else f"%{byte:02X}" for byte in account)


def make(signing_key, region, claims):
    """A token as nodes make them: members in the order of the page, no spaces."""
    header = {"alg": "EdDSA", "typ": "at+jwt", "kid": key_id(region, signing_key.public)}
    signed = ".".join(base64url(json.dumps(part, separators=(",", ":")).encode()) for part in (header, claims))
    return f"{signed}.{base64url(signing_key.sign(signed.encode()))}"
