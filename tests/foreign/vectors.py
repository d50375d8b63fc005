"""Recomputes every test vector of docs/reference/encoding-vectors.json by the rules of docs/reference/encoding.md.

The file says who the people are (keys, ids, names) and then gives labels with values. `VECTORS` has one way to compute for
each label; a label that is not there is a failure, because a vector that nobody can compute documents nothing.
"""

import hashlib
import hmac
import json
from types import SimpleNamespace as Fields

from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

import tokens
from encoding import (ACCOUNT, CODE_LETTERS, LIFECYCLE, PAIRING, SESSION, Caller, approval_bytes, arguments, beginning,
                      caller_for, change_bytes, number_to_match, proof_bytes, sha256, slot, ticket_id)
from keys import P256Key, SigningKey

CLUSTER, TICKET_KEY = b"\xc1" * 16, b"\x44" * 32
PHONE, COMPANION, TOKEN_KEY = SigningKey(b"\x01" * 32), SigningKey(b"\x02" * 32), SigningKey(b"\x03" * 32)
P256_ORDER = 0xffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551
ANN = Caller(b"ann", b"\x33" * 16, 1)
VICTIM, THIRD, REQUEST_ID = b"\x55" * 16, b"\x66" * 16, b"\x22" * 16
DEVICE = Fields(platform="web", app_version="1.2.3", display_name=b"Ann's laptop")
TICKET = ticket_id(1, COMPANION.public, REQUEST_ID)


# --- What only the cluster computes: its ticket key is in it ---------------------------------------------------------------


def keyed(*parts):
    """HMAC under the region's ticket key, over plain concatenation."""
    return hmac.digest(TICKET_KEY, b"".join(parts), hashlib.sha256)


def reference(window):
    """The ref that a companion shows during one window."""
    window = window.to_bytes(2, "big")
    return TICKET + window + keyed(b"ref", TICKET, window)[:16]


def nonce(shard, shard_time_ms):
    """A server nonce: its time, and the proof that this shard made it."""
    time = shard_time_ms.to_bytes(8, "big")
    return time + keyed(b"nonce", shard.to_bytes(4, "big"), time)[:16]


def code():
    """The eight letters of a ticket. Bytes from 240 on are left out, so that every letter is as likely as any other."""
    letters, rounds = "", 0
    while len(letters) < 8:
        more = keyed(b"code", TICKET, bytes([rounds]) if rounds else b"")
        letters += "".join(CODE_LETTERS[byte % 20] for byte in more if byte < 240)
        rounds += 1
    return f"{letters[:4]}-{letters[4:8]}"


# --- The requests of the page ----------------------------------------------------------------------------------------------


def approval(replaces=b""):
    """Ann approves the companion, signed."""
    made = Fields(account=ANN.account, auth_epoch=1, ticket=TICKET, device_key_hash=sha256(COMPANION.public), replaces=replaces,
                  approver=ANN.session, envelope_hash=sha256(b"hello"), lifetime_ms=160_000)
    made.signature = PHONE.sign(approval_bytes(CLUSTER, made))
    return made


def hashed(method, **fields):
    """The arguments' hash of a request by Ann's phone."""
    return arguments(method, caller_for(method, *ANN), Fields(**fields))


def proof(method, at=b"", caller=ANN, **fields):
    """The bytes of a proof of such a request."""
    return proof_bytes(CLUSTER, method, caller, REQUEST_ID, hashed(method, **fields), at)


def opened(account=b""):
    """OpenTicket by the companion, for an account if it is to be typed."""
    return hashed(PAIRING + "OpenTicket", device_key=COMPANION.public, requester=Fields(device=DEVICE, location="Lyon"),
                  account=account)


UNLINK = {"method": SESSION + "Unlink", "session": VICTIM}
ROTATE = {"method": SESSION + "RotateDeviceKey", "device_key": COMPANION.public}
NONCE = nonce(100, 60_000)
POSSESSION = proof(**ROTATE, at=NONCE, caller=Caller(ANN.account))

# The four changes of the page: who comes, and who goes for which reason.
CHANGES = [([(ANN.session, 1, PHONE.public)], []),
           ([(VICTIM, 2, COMPANION.public)], []),
           ([(THIRD, 3, PHONE.public)], [(VICTIM, 2, 5)]),
           ([], [(THIRD, 3, 1)])]
CHANGE_BYTES, DIGESTS = [b""], [beginning(ANN.account)]
for version, (added, ended) in enumerate(CHANGES, 1):
    CHANGE_BYTES.append(change_bytes(DIGESTS[-1], version, added, ended))
    DIGESTS.append(sha256(CHANGE_BYTES[-1]))

BY_DIGEST = {"method": SESSION + "Reconcile", "set_version": 2, "set_digest": DIGESTS[2]}
BY_LIST = {"method": SESSION + "Reconcile", "set_version": 2, "set_digest": b"",
           "sessions": Fields(sessions=[Fields(session=ANN.session, seq=1), Fields(session=VICTIM, seq=2)])}
REPLACE = {"method": ACCOUNT + "ReplacePrimary", "device_key": COMPANION.public, "device": DEVICE}

TOKEN = tokens.make(TOKEN_KEY, "eu", {
    "sid": ANN.session.hex(), "iss": "https://id.example", "aud": "kindred-edge", "client_id": "web",
    "jti": tokens.base64url(b"\x77" * 16), "sub": tokens.subject(ANN.account), "hr": "eu", "sv": 2, "gen": 1, "iat": 1_700_000_000,
    "exp": 1_700_000_000 + tokens.LIVES_S["kindred-edge"], "rnw": 1_700_000_600,
    "cnf": {"jkt": tokens.base64url(tokens.thumbprint(PHONE.public))}})

VECTORS = {
    "phone public key": PHONE.public,
    "companion public key": COMPANION.public,
    "slot": slot(COMPANION.public).to_bytes(2, "big"),
    "ticket id": TICKET,
    "ref, window 3": reference(3),
    "watch secret": keyed(b"watch", TICKET),
    "arguments Register": hashed(ACCOUNT + "Register", device_key=PHONE.public, device=DEVICE),
    "arguments SetLimit 5": hashed(ACCOUNT + "SetLimit", limit=5),
    "arguments OpenTicket": opened(),
    "arguments WatchTicket": hashed(PAIRING + "WatchTicket", ticket=TICKET),
    "arguments ScanTicket": hashed(PAIRING + "ScanTicket", code="", reference=reference(3)),
    "arguments ApproveTicket": hashed(PAIRING + "ApproveTicket", approval=approval(), number=""),
    "arguments DenyTicket": hashed(PAIRING + "DenyTicket", ticket=TICKET),
    "arguments CancelTicket": hashed(PAIRING + "CancelTicket", ticket=TICKET),
    "arguments Unlink": hashed(**UNLINK),
    "arguments UnlinkOthers": hashed(SESSION + "UnlinkOthers"),
    "approval bytes": approval_bytes(CLUSTER, approval()),
    "approval signature": approval().signature,
    "approval bytes, replacing": approval_bytes(CLUSTER, approval(VICTIM)),
    "approval signature, replacing": approval(VICTIM).signature,
    "proof bytes, Unlink": proof(**UNLINK),
    "proof signature, Unlink": PHONE.sign(proof(**UNLINK)),
    "nonce, shard 100, 60 s": NONCE,
    "QR payload": f"kindred://link/1?r={tokens.base64url(reference(3))}&k={tokens.base64url(COMPANION.public)}"
                  f"&n={tokens.base64url(NONCE)}&g=eu",
    "arguments ReplacePrimary, keep": hashed(**REPLACE, keep_companions=True),
    "arguments ReplacePrimary, end": hashed(**REPLACE, keep_companions=False),
    "arguments Delete": hashed(ACCOUNT + "Delete"),
    "arguments SignOutPrimary, keep": hashed(LIFECYCLE + "SignOutPrimary", end_companions=False),
    "arguments SignOutPrimary, end": hashed(LIFECYCLE + "SignOutPrimary", end_companions=True),
    "arguments ApproveRecovery": hashed(LIFECYCLE + "ApproveRecovery", recovery=b"\x88" * 16),
    "arguments Pin": hashed(SESSION + "Pin", session=VICTIM, pinned=True),
    "arguments Pin, let go": hashed(SESSION + "Pin", session=VICTIM, pinned=False),
    "arguments RotateDeviceKey": hashed(**ROTATE),
    "proof bytes, Unlink, nonce": proof(**UNLINK, at=NONCE),
    "proof signature, Unlink, nonce": PHONE.sign(proof(**UNLINK, at=NONCE)),
    "possession bytes, Rotate": POSSESSION,
    "possession signature, Rotate": COMPANION.sign(POSSESSION),
    "code": code(),
    "number to match": number_to_match(COMPANION.public, TICKET),
    "arguments OpenTicket, code": opened(ANN.account),
    "arguments ScanTicket, code": hashed(PAIRING + "ScanTicket", code=code()),
    "arguments ApproveTicket, number": hashed(PAIRING + "ApproveTicket", approval=approval(),
                                              number=number_to_match(COMPANION.public, TICKET)),
    **{f"digest, set_version {version}": digest for version, digest in enumerate(DIGESTS)},
    **{f"bytes of change {version}": CHANGE_BYTES[version] for version in (2, 3, 4)},
    "arguments Reconcile, digest": hashed(**BY_DIGEST),
    "arguments Reconcile, list": hashed(**BY_LIST),
    "proof bytes, Reconcile, list": proof(**BY_LIST),
    "proof signature, Reconcile, list": PHONE.sign(proof(**BY_LIST)),
    "arguments RenewToken": hashed(SESSION + "RenewToken", audience=1),
    "thumbprint of the phone's key": tokens.thumbprint(PHONE.public),
    "kid": tokens.key_id("eu", TOKEN_KEY.public),
    "token": TOKEN,
}


def p256_vectors():
    """The same people and requests with P-256 keys."""
    phone, companion = P256Key(b"\x01" * 32), P256Key(b"\x02" * 32)
    ticket = ticket_id(1, companion.public, REQUEST_ID)
    made = Fields(**{**vars(approval()), "ticket": ticket, "device_key_hash": sha256(companion.public)})
    signed, unlink = approval_bytes(CLUSTER, made), proof(**UNLINK, at=NONCE)
    number = number_to_match(companion.public, ticket)
    approve = lambda number: arguments(PAIRING + "ApproveTicket", ANN, Fields(approval=made, number=number), phone.public)  # noqa: E731
    raw = lambda *scalars: b"".join(scalar.to_bytes(32, "big") for scalar in scalars)  # noqa: E731
    der = phone.sign(unlink, deterministic=True)
    r, s = decode_dss_signature(der)
    return {
        "phone public key": phone.public,
        "phone, uncompressed": phone.uncompressed,
        "companion public key": companion.public,
        "thumbprint, phone": tokens.thumbprint(phone.public),
        "ticket id": ticket,
        "number to match": number,
        "arguments Register": hashed(ACCOUNT + "Register", device_key=phone.public, device=DEVICE),
        "arguments OpenTicket": hashed(PAIRING + "OpenTicket", device_key=companion.public, account=b"",
                                       requester=Fields(device=DEVICE, location="Lyon")),
        "arguments RotateDeviceKey": hashed(SESSION + "RotateDeviceKey", device_key=companion.public),
        "approval bytes": signed,
        "approval signature": raw(*decode_dss_signature(phone.sign(signed, deterministic=True))),
        "arguments ApproveTicket": approve(""),
        "arguments Approve, number": approve(number),
        "proof signature": raw(r, s),
        "proof signature, DER": der,
        "proof signature, high s": raw(r, P256_ORDER - s),
    }


VECTORS.update({f"P-256 {label}": value for label, value in p256_vectors().items()})


def differences(text):
    """Goes through the file; returns how many vectors it has, and a line for each that is not what is computed here."""
    found = json.loads(text)["vectors"].items()
    wrong = [] if found else ["the file: has no vectors"]
    for label, value in found:
        if label not in VECTORS:
            wrong.append(f"{label}: this client does not know how to compute it")
            continue
        ours = VECTORS[label]
        ours = ours.hex() if isinstance(ours, bytes) else ours
        if value != ours:
            wrong.append(f"{label}: the file has {value}, computed is {ours}")
    return len(found), wrong
