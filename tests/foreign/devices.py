"""Phones and companions: who holds a key, signs what they ask for, and remembers what the cluster told them.

A device here reaches the cluster through "its" gateway, which is simply the number of a node; the cluster cannot tell the two
apart. What a device must keep between calls is small: key, account, session, auth_epoch, home region, and a nonce if it likes.
"""

import os
from copy import copy

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ed25519 import SigningKey
from encoding import (ACCOUNT, PAIRING, SESSION, Caller, Forked, View, approval_bytes, arguments, caller_for, from_base64url,
                      proof_bytes, read_qr, sha256)
from wire import Refused, Unanswered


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


class Device:
    """One installation of an app."""

    def __init__(self, cluster, cluster_id, node, platform, name, key):
        self.cluster, self.cluster_id, self.node = cluster, cluster_id, node
        self.words = {"platform": platform, "app_version": "1.0", "display_name": name.encode()}
        self.key = key
        self.account = self.session = b""
        self.auth_epoch, self.home_region = 0, ""
        self.nonces = {}  # by account or ticket: the nonce that came with the last answer about it

    # --- Signing ---------------------------------------------------------------------------------------------------------

    def sign(self, method, request_id, /, nonce=b"", newcomer=None, auth_epoch=None, **fields):
        """A request with its proof, ready to be sent. `newcomer` is a key that the request brings in; it signs as well."""
        request = self.cluster.protos.request(method, **fields)
        if "home_region" in request.DESCRIPTOR.fields_by_name and not request.home_region:
            request.home_region = self.home_region
        epoch = self.auth_epoch if auth_epoch is None else auth_epoch
        caller = caller_for(method, self.account, self.session, epoch)
        hashed = arguments(method, caller, request, self.key.public)
        self._prove(request.proof, self.key, caller, method, request_id, hashed, nonce)
        if newcomer:
            self._prove(request.possession, newcomer, Caller(self.account), method, request_id, hashed, nonce)
        return request

    def _prove(self, proof, key, caller, method, request_id, hashed, nonce):
        """Fills in a DeviceProof."""
        proof.account, proof.session, proof.auth_epoch = caller
        proof.request_id, proof.nonce, proof.device_key = request_id, nonce, key.public
        proof.signature = key.sign(proof_bytes(self.cluster_id, method, caller, request_id, hashed, nonce))

    def _with_nonce(self, about, send):
        """Calls `send` with the nonce at hand, and again with the one that NONCE_STALE brings: once because there was none or
        an old one, and once more if the hint at the home region was wrong."""
        for attempt in range(3):
            try:
                return send(self.nonces.get(about, b""))
            except Refused as refused:
                if refused.reason != "NONCE_STALE" or attempt == 2:
                    raise
                self.nonces[about] = from_base64url(refused.metadata["nonce"])

    def ask(self, method, /, about=None, request_id=None, **fields):
        """A signed call. `about` is the ticket concerned, the account if it is left out."""
        about, request_id = about or self.account, request_id or os.urandom(16)
        reply, nonce = self._with_nonce(about, lambda nonce: self.cluster.send(
            method, self.sign(method, request_id, nonce, **fields), self.node))
        known = reply.DESCRIPTOR.fields_by_name
        if nonce:  # reads do not all bring one, and the one at hand may still serve
            self.nonces[reply.ticket if "ticket" in known else about] = nonce
        if "auth_epoch" in known:
            self.auth_epoch = reply.auth_epoch
        return reply

    # --- As a companion --------------------------------------------------------------------------------------------------

    def open_ticket(self, request_id=None, account=b""):
        """Asks to be linked: by a QR code, or by a code to type if an account is named."""
        by_code = {"method": "CODE", "account": account} if account else {}
        return self.ask(PAIRING + "OpenTicket", about=b"a new ticket", request_id=request_id, device_key=self.key.public,
                        requester={"device": self.words, "location": "Lyon"}, **by_code)

    def watch(self, ticket):
        """Follows the ticket, as the one whose key it is: only so do envelope and token come."""
        def send(nonce):
            method = PAIRING + "WatchTicket"
            stream = self.cluster.follow(method, self.sign(method, os.urandom(16), nonce, ticket=ticket), self.node)
            if not stream.nonce():
                stream.next()  # raises the refusal, which says why there were no headers
            return stream
        return self._with_nonce(ticket, send)

    def await_linked(self, stream):
        """Waits for the end of the ticket and becomes a session of the account. Steps before it may or may not be told."""
        while True:
            event = stream.next()
            if event is None or event.WhichOneof("event") == "refused":
                raise Unanswered(PAIRING + "WatchTicket", f"the ticket came to nothing: {event}")
            if event.WhichOneof("event") == "linked":
                self.account, self.session = event.linked.account, event.linked.session
                self.catch_up()
                return event.linked

    def catch_up(self):
        """Asks, through the gateway, under which auth_epoch to sign and where the account is at home."""
        listed = self.cluster.ask(SESSION + "ListSessions", self.node, account=self.account)
        self.auth_epoch, self.home_region = listed.auth_epoch, listed.home_region
        return listed

    # --- As a phone ------------------------------------------------------------------------------------------------------

    def register(self, account, request_id=None):
        """Becomes the primary of a new account."""
        self.account = account
        reply = self.ask(ACCOUNT + "Register", request_id=request_id, account=account, device_key=self.key.public,
                         device=self.words)
        self.session, self.home_region = reply.session, reply.home_region
        return reply

    def scan(self, shown, request_id=None):
        """Scans a QR code, or types a code. Returns the reply, in which `device_key` is then the key to approve: from the QR
        code, never from the cluster, which might lie; a typed code has nothing better, hence the number on both screens."""
        if not shown.startswith("kindred:"):
            return self.ask(PAIRING + "ScanTicket", about=b"a typed code", request_id=request_id, code=shown)
        code = read_qr(shown)
        reply = self.ask(PAIRING + "ScanTicket", about=code.ticket, request_id=request_id, reference=code.reference)
        reply.device_key = code.device_key
        return reply

    def approval(self, scan, envelope=b"", replaces=b""):
        """The signed statement that lets the companion in."""
        made = self.cluster.protos.message("kindred.pairing.v1.Approval")(
            account=self.account, auth_epoch=scan.auth_epoch, ticket=scan.ticket, device_key_hash=sha256(scan.device_key),
            replaces=replaces, approver=self.session, envelope_hash=sha256(envelope), lifetime_ms=scan.ticket_ttl_ms)
        made.signature = self.key.sign(approval_bytes(self.cluster_id, made))
        return made

    def approve(self, scan, envelope=b"", replaces=b"", number="", request_id=None):
        """Links the companion that was scanned. Returns the receipt."""
        return self.ask(PAIRING + "ApproveTicket", about=scan.ticket, request_id=request_id, auth_epoch=scan.auth_epoch,
                        approval=self.approval(scan, envelope, replaces), envelope=envelope, number=number).receipt

    def link(self, companion, **how):
        """The whole way for one companion, by QR code. Returns what the companion was told."""
        ticket = companion.open_ticket()
        watch = companion.watch(ticket.ticket)
        self.approve(self.scan(ticket.qr_payload), **how)
        return companion.await_linked(watch)

    def rotate_key(self):
        """Gives this session a key of the other type; the old one is forgotten only once the cluster has taken the new one."""
        key = SigningKey() if isinstance(self.key, P256Key) else P256Key()
        reply = self.ask(SESSION + "RotateDeviceKey", newcomer=key, device_key=key.public)
        self.key = key
        return reply

    def replace_by(self, phone, **fields):
        """Hands the account over to another phone, whose key signs as well."""
        reply = self.ask(ACCOUNT + "ReplacePrimary", newcomer=phone.key, device_key=phone.key.public, device=phone.words,
                         **fields)
        phone.account, phone.session = self.account, reply.session
        phone.auth_epoch, phone.home_region = reply.auth_epoch, reply.home_region
        return reply


class AccountWatch:
    """Follows an account from its first change on, and believes only what the chain of digests bears out."""

    def __init__(self, cluster, node, account, view=None):
        self.view, self._waiting = view or View(account), []
        self.past = {}  # the view as it was at each version, for those who want to ask about an old one
        request = cluster.protos.request(SESSION + "WatchAccount", account=account, from_set_version=self.view.version)
        self._stream = cluster.follow(SESSION + "WatchAccount", request, node)

    def _check(self, kind, event):
        """Takes an event into the view."""
        if kind == "change":
            self.view.take(event)
            self.past[event.version] = copy(self.view)
        elif kind == "snapshot":
            self.view.adopt(event)
        elif kind == "heartbeat":
            if not self.view.compare(event.set_version, event.set_digest):
                raise Forked("a heartbeat is ahead of the changes")
        elif kind == "records" and not self.view.compare(event.set_version, self.view.digest, event.sessions):
            raise Forked("records are ahead of the changes")

    def until(self, wanted, fits=lambda event: True):
        """The next event of that kind that fits. Others are kept for whoever asks for them later."""
        for place, (kind, event) in enumerate(self._waiting):
            if kind == wanted and fits(event):
                return self._waiting.pop(place)[1]
        while True:
            message = self._stream.next()
            if message is None:
                raise Unanswered(SESSION + "WatchAccount", f"the watch ended before any {wanted}")
            kind = message.WhichOneof("event")
            if kind is None:
                continue  # younger than these protos
            event = getattr(message, kind)
            self._check(kind, event)
            if kind == wanted and fits(event):
                return event
            self._waiting.append((kind, event))

    def ended(self):
        """True once the stream is over, as it is after the account."""
        return self._stream.next() is None
