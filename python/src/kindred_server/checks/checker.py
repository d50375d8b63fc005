"""The order of the checks: the proof, its nonce, the token with the proven key, and the proof's first use.

Anyone can make proofs, so only one that comes with a valid token takes space in the replay cache.
"""

import logging
import re
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from . import jose
from .nonces import issue_nonce, verify_nonce
from .proof import Proof, verify_proof
from .replay import ReplayCache, proof_id_of
from .state import State
from .url import Url
from .verdict import Refusal, Session, bad_proof, no_token, wrong_method, wrong_url

# Anyone can cause the refusal of a WebSocket, so at most one is logged in this time.
SOCKET_REPORT_INTERVAL_S = 60
_log = logging.getLogger("kindred_server")

_VISIBLE_ASCII = re.compile(rb"[\t -~]*")


@dataclass(frozen=True, repr=False)
class Credentials:
    token: str
    proofs: Sequence[str] | None
    """None for a bearer token."""

    @staticmethod
    def from_headers(authorizations: Sequence[bytes], proofs: Sequence[bytes]) -> "Credentials | None":
        """Returns None unless there is exactly one token: of two, the app might use the unchecked one."""
        if len(authorizations) != 1:
            return None
        scheme, _, token = _text(authorizations[0]).partition(" ")
        scheme, token = scheme.lower(), token.strip()
        if not token or scheme not in ("bearer", "dpop"):
            return None
        return Credentials(token, [_text(proof) for proof in proofs] if scheme == "dpop" else None)


def _text(header: bytes) -> str:
    return header.decode() if _VISIBLE_ASCII.fullmatch(header) else ""


@dataclass(frozen=True, repr=False)
class CheckSettings:
    nonce_key: bytes
    is_nonce_key_fixed: bool = False
    """Whether the app has chosen `nonce_key`. Otherwise the cluster's keys take precedence."""
    public_urls: Sequence[Url] = ()
    require_dpop: bool = True
    use_shared: Callable[[bytes], Awaitable[None]] | None = None
    """Records a proof in the replay cache that processes share."""


class Checker:
    """Its checks return a session or raise Refusal."""

    def __init__(self, state: State, settings: CheckSettings) -> None:
        self.state = state
        self._settings = settings
        self._used = ReplayCache()
        self._next_report_s = time.monotonic()

    def uses_dpop(self, credentials: Credentials | None) -> bool:
        """Whether the client uses DPoP or must, so that the response needs a nonce."""
        return self._settings.require_dpop or (credentials is not None and credentials.proofs is not None)

    def nonce(self) -> str:
        return issue_nonce(self._nonce_keys()[0], self.state.nonce_source.now_ms())

    async def check_request(self, method: str, url: Url, credentials: Credentials | None) -> Session:
        session, proof_id = self.check_in_process(method, url, credentials)
        if proof_id and self._settings.use_shared:
            await self._settings.use_shared(proof_id)
        return session

    def check_in_process(self, method: str, url: Url, credentials: Credentials | None) -> tuple[Session, bytes | None]:
        """Also returns the id of any proof, which the caller must record in the shared replay cache."""
        if credentials is None:
            raise no_token(self._settings.require_dpop)
        if credentials.proofs is None:
            if self._settings.require_dpop:
                raise bad_proof("DPOP_REQUIRED")
            return self.state.check(credentials.token, None), None
        proof, nonce = self._match_proof(method, url, credentials.token, credentials.proofs)
        source = self.state.nonce_source
        issued_ms = source.to_cache_ms(verify_nonce(nonce, self._nonce_keys(), source.now_ms()))
        session = self.state.check(credentials.token, proof.holder)
        proof_id = proof_id_of(proof.holder, proof.id)
        self._used.insert(proof_id, issued_ms, source.to_cache_ms(source.now_ms()))
        return session, proof_id

    def check_socket(self, url: Url, token: str, proof_text: str, challenge: str) -> Session:
        """A connection has one challenge and one attempt, so its proof cannot be replayed."""
        try:
            proof, nonce = self._match_proof("GET", url, token, [proof_text])
        except Refusal as refusal:
            # A close frame has no room for the advice.
            if time.monotonic() >= self._next_report_s:
                self._next_report_s = time.monotonic() + SOCKET_REPORT_INTERVAL_S
                _log.warning("refused a WebSocket: %s", refusal.advice)
            raise
        if nonce != challenge:
            raise bad_proof("DPOP_NONCE_UNKNOWN")
        return self.state.check(token, proof.holder)

    def _nonce_keys(self) -> list[bytes]:
        of_cluster = [] if self._settings.is_nonce_key_fixed else self.state.nonce_source.keys
        return [*of_cluster, self._settings.nonce_key]

    def _match_proof(self, method: str, url: Url, token: str, proofs: Sequence[str]) -> tuple[Proof, str]:
        if not proofs:
            raise bad_proof("DPOP_MISSING")
        # A proxy may join repeated headers with commas.
        if len(proofs) > 1 or "," in proofs[0]:
            raise bad_proof("DPOP_REPEATED")
        proof = verify_proof(proofs[0])
        if proof.method != method:
            raise wrong_method(proof.method, method)
        signed = str(Url.parse(proof.url))
        expected = url.expected(self._settings.public_urls)
        if signed not in expected:
            raise wrong_url(signed, expected)
        if proof.token_hash != jose.sha256(token):
            raise bad_proof("DPOP_TOKEN_HASH")
        if proof.nonce is None:
            raise bad_proof("DPOP_NONCE_MISSING")
        return proof, proof.nonce
