"""Ed25519 after RFC 8032, and nothing else.

Written for a client that signs a few requests at a time: it is short enough to be read beside the RFC, takes a few
milliseconds per signature, and is NOT constant in time. A phone that shares its processor with strangers should use its
platform's key store instead; the bytes are the same.
"""

import hashlib
import os

PRIME = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
CURVE_D = -121665 * pow(121666, -1, PRIME) % PRIME
ROOT_OF_MINUS_ONE = pow(2, (PRIME - 1) // 4, PRIME)


class NotAPoint(ValueError):
    """Thirty-two bytes that encode no point, or encode one in a second spelling."""


# A point (x, y) is kept as (X, Y, Z, T) with x = X/Z, y = Y/Z and x*y = T/Z, so that adding needs no division (5.1.4).
NEUTRAL = (0, 1, 1, 0)


def add(left, right):
    """The sum of two points; also right where both are the same one, which saves a second formula."""
    x1, y1, z1, t1 = left
    x2, y2, z2, t2 = right
    a = (y1 - x1) * (y2 - x2) % PRIME
    b = (y1 + x1) * (y2 + x2) % PRIME
    c = 2 * CURVE_D * t1 * t2 % PRIME
    d = 2 * z1 * z2 % PRIME
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % PRIME, g * h % PRIME, f * g % PRIME, e * h % PRIME


def times(scalar, point):
    """`scalar` times `point`, one bit after the other."""
    total = NEUTRAL
    while scalar:
        if scalar & 1:
            total = add(total, point)
        point = add(point, point)
        scalar >>= 1
    return total


def same_point(left, right):
    """Compares without dividing: x1/z1 = x2/z2 exactly if x1*z2 = x2*z1."""
    return (left[0] * right[2] - right[0] * left[2]) % PRIME == 0 and \
           (left[1] * right[2] - right[1] * left[2]) % PRIME == 0


def encode(point):
    """y in little-endian order, with the lowest bit of x in the place that y leaves free (5.1.2)."""
    x, y, z, _ = point
    inverse = pow(z, -1, PRIME)
    x, y = x * inverse % PRIME, y * inverse % PRIME
    return (y | (x & 1) << 255).to_bytes(32, "little")


def decode(data):
    """The point that `data` encodes; refuses every spelling but the canonical one (5.1.3)."""
    if len(data) != 32:
        raise NotAPoint("a point has 32 bytes")
    number = int.from_bytes(data, "little")
    sign, y = number >> 255, number & (1 << 255) - 1
    if y >= PRIME:
        raise NotAPoint("y is not reduced")
    # x² = (y² - 1) / (d·y² + 1). The prime is 5 modulo 8, so this power is a root of it, or of its negative.
    square = (y * y - 1) * pow(CURVE_D * y * y + 1, -1, PRIME) % PRIME
    x = pow(square, (PRIME + 3) // 8, PRIME)
    if x * x % PRIME != square:
        x = x * ROOT_OF_MINUS_ONE % PRIME
    if x * x % PRIME != square:
        raise NotAPoint("no point has this y")
    if x == 0 and sign:
        raise NotAPoint("zero has no negative")
    if x & 1 != sign:
        x = PRIME - x
    return x, y, 1, x * y % PRIME


BASE = decode((4 * pow(5, -1, PRIME) % PRIME).to_bytes(32, "little"))


def _hash(*parts):
    """SHA-512 over the parts, as the little-endian number that all of 5.1.6 and 5.1.7 reckon with."""
    return int.from_bytes(hashlib.sha512(b"".join(parts)).digest(), "little")


class SigningKey:
    """A private key: the 32 bytes that the RFC calls so and others call the seed."""

    def __init__(self, seed=None):
        self.seed = seed or os.urandom(32)
        digest = hashlib.sha512(self.seed).digest()
        # A multiple of 8 between 2^254 and 2^255, so that no part of small order is left in what is signed (5.1.5).
        self._scalar = int.from_bytes(digest[:32], "little") & ~7 & (1 << 254) - 1 | 1 << 254
        self._prefix = digest[32:]
        self.public = encode(times(self._scalar, BASE))

    def sign(self, message):
        """64 bytes, always the same ones for the same message: a signed request can be repeated byte for byte."""
        nonce = _hash(self._prefix, message) % ORDER
        commitment = encode(times(nonce, BASE))
        challenge = _hash(commitment, self.public, message)
        return commitment + ((nonce + challenge * self._scalar) % ORDER).to_bytes(32, "little")


def verify(public, message, signature):
    """True if `signature` is good, by the rules of docs/reference/encoding.md: canonical encodings only, no key of small order, and
    the equation with the cofactor, which is what the cluster's own evidence is later judged by."""
    try:
        key, commitment = decode(public), decode(signature[:32])
    except NotAPoint:
        return False
    answer = int.from_bytes(signature[32:], "little")
    if len(signature) != 64 or answer >= ORDER or same_point(times(8, key), NEUTRAL):
        return False
    challenge = _hash(signature[:32], public, message) % ORDER
    left = times(8 * answer, BASE)
    right = times(8, add(commitment, times(challenge, key)))
    return same_point(left, right)
