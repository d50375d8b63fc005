"""Device keys of both types."""

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


class SigningKey:
    """An Ed25519 key, from its seed of 32 bytes."""

    def __init__(self, seed):
        key = ed25519.Ed25519PrivateKey.from_private_bytes(seed)
        self.public = key.public_key().public_bytes_raw()
        self.sign = key.sign


class P256Key:
    """A P-256 key that signs like a hardware keystore: in DER, and differently every time."""

    def __init__(self, scalar=None):
        curve = ec.SECP256R1()
        self._key = ec.derive_private_key(int.from_bytes(scalar, "big"), curve) if scalar else ec.generate_private_key(curve)
        self.public = self._key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
        self.uncompressed = self._key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)

    def sign(self, message, deterministic=False):
        """A DER signature; by RFC 6979 if it is to be deterministic."""
        return self._key.sign(message, ec.ECDSA(hashes.SHA256(), deterministic_signing=deterministic))
