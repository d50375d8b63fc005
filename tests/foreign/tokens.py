"""Tokens as a gateway sees them that has nothing but the published keys: docs/reference/tokens.md.

PyJWT does the checking, as it would anywhere. What is Kindred's own, the exact header, the region in `kid`, the spelling of the
account, is checked around it. `make` is there for the test vector: only nodes sign tokens.
"""

import json
import re
import urllib.request
import zlib

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from encoding import base64url, from_base64url, sha256

LONGEST = 2048
LIVES_S = {"kindred-edge": 24 * 3600, "kindred-jwt-only": 5 * 60}
PLAIN_IN_SUBJECT = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~!$&'()*+,;=@")


class NotTaken(Exception):
    """This token is not to be taken. It says nothing about the session: the device renews it and keeps everything."""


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


def account_of(sub):
    """The reverse. Every spelling but the one that `subject` gives is refused, or one account had two names."""
    account = re.sub(rb"%([0-9A-F]{2})", lambda match: bytes([int(match[1], 16)]), sub.encode())
    if subject(account) != sub:
        raise NotTaken(f"sub is spelt oddly: {sub}")
    return account


def make(signing_key, region, claims):
    """A token as nodes make them: members in the order of the page, no spaces."""
    header = {"alg": "EdDSA", "typ": "at+jwt", "kid": key_id(region, signing_key.public)}
    signed = ".".join(base64url(json.dumps(part, separators=(",", ":")).encode()) for part in (header, claims))
    return f"{signed}.{base64url(signing_key.sign(signed.encode()))}"


class PublicDocuments:
    """What any node serves in plain HTTP to whoever wants to check tokens."""

    def __init__(self, address):
        self.address = address
        self.issuer = self.get("/.well-known/oauth-authorization-server")["issuer"]

    def read(self, path):
        """One document as it comes."""
        with urllib.request.urlopen(f"http://{self.address}{path}", timeout=10) as answer:
            return answer.read()

    def get(self, path):
        """One document of JSON."""
        return json.loads(self.read(path))

    def key(self, kid):
        """The key of that name, fetched anew: a token may be younger than any set that was kept."""
        for key in jwt.PyJWKSet.from_dict(self.get("/.well-known/jwks.json")).keys:
            if key.key_id == kid:
                return key
        raise NotTaken(f"no published key is called {kid}")

    def check(self, token, audience="kindred-edge"):
        """The claims of a good token, or NotTaken. Asks no node about the session: of a sign-out it knows nothing."""
        if len(token) > LONGEST:
            raise NotTaken("longer than any token")
        try:
            header = jwt.get_unverified_header(token)
            if set(header) != {"alg", "typ", "kid"} or (header["alg"], header["typ"]) != ("EdDSA", "at+jwt"):
                raise NotTaken(f"another kind of JWT: {header}")
            # `iat` decides nothing, and clocks may differ by a minute.
            claims = jwt.decode(token, self.key(header["kid"]), algorithms=["EdDSA"], audience=audience, issuer=self.issuer,
                                leeway=60, options={"verify_iat": False, "strict_aud": True, "require": [
                                    "iss", "aud", "client_id", "jti", "sub", "sid", "hr", "sv", "gen", "iat", "exp", "rnw",
                                    "cnf"]})
        except jwt.PyJWTError as error:
            raise NotTaken(f"{type(error).__name__}: {error}") from None
        if claims["hr"] != header["kid"].rpartition(".")[0]:
            raise NotTaken("signed by a key of another region")
        account_of(claims["sub"])
        return claims

    def has_ended(self, claims):
        """Looks the session up in its status list, or returns None if the token names none."""
        place = claims.get("status", {}).get("status_list")
        if place is None:
            return None
        # The address is under the issuer, which is https and somewhere else; here the same path is asked of the node itself.
        token = self.read(place["uri"].removeprefix(self.issuer)).decode()
        header = jwt.get_unverified_header(token)
        listed = jwt.decode(token, self.key(header["kid"]), algorithms=["EdDSA"], leeway=60, options={"verify_iat": False})
        if header["typ"] != "statuslist+jwt" or listed["sub"] != place["uri"] or listed["status_list"]["bits"] != 1:
            raise NotTaken(f"not the status list {place['uri']}")
        bits = zlib.decompress(from_base64url(listed["status_list"]["lst"]))
        return bool(bits[place["idx"] // 8] >> place["idx"] % 8 & 1)
