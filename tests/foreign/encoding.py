"""What a device signs, hashes and shows: docs/reference/encoding.md in Python, in the order of that page.

Nothing here talks to anybody, and nothing here needs protobuf: a request is anything with the fields of the message, so the
test vectors and the live client go through the same lines.
"""

import base64
import hashlib
import re
from copy import deepcopy
from typing import NamedTuple

ACCOUNT = "kindred.account.v1.Account/"
LIFECYCLE = "kindred.account.v1.Lifecycle/"
PAIRING = "kindred.pairing.v1.Pairing/"
SESSION = "kindred.session.v1.Session/"

CODE_LETTERS = "BCDFGHJKLMNPQRSTVWXZ"


def sha256(data):
    """Every hash of the page but that inside of Ed25519."""
    return hashlib.sha256(data).digest()


def base64url(data):
    """RFC 4648 §5 without padding, as text."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def canonical(*fields):
    """Canonical bytes. Each field has its length in front, so no two lists of fields can ever be the same bytes.
    Text, bytes and integers each have their one spelling; None is a field that is absent."""
    out = []
    for field in fields:
        if field is None:
            field = b""
        elif isinstance(field, int):
            field = field.to_bytes(8, "big")
        elif isinstance(field, str):
            field = field.encode()
        out.append(len(field).to_bytes(4, "big") + field)
    return b"".join(out)


class Caller(NamedTuple):
    """Who asks, as far as that is signed. Which parts are absent depends on the method, see `caller_for`."""
    account: bytes = b""
    session: bytes = b""
    auth_epoch: int = 0


def caller_for(method, account, session, auth_epoch):
    """Leaves out what the proof of this method must not name: a companion has no account yet when it opens, watches or
    cancels a ticket, and a phone that registers has no session."""
    if method in (PAIRING + "OpenTicket", PAIRING + "WatchTicket", PAIRING + "CancelTicket"):
        return Caller()
    if method == ACCOUNT + "Register":
        return Caller(account)
    return Caller(account, session, auth_epoch)


def proof_bytes(cluster, method, caller, request_id, arguments, nonce=b""):
    """What a DeviceProof signs. The cluster is in it, so that no other cluster can use what this device has signed."""
    return canonical("kindred/proof/v1", cluster, method, caller.account, caller.session, request_id, caller.auth_epoch,
                     arguments, nonce)


# --- Arguments, per method -----------------------------------------------------------------------------------------------


def _device(device):
    """What a device says of itself, three fields wherever it appears."""
    return device.platform, device.app_version, device.display_name


def _open_ticket(_, request):
    """A ticket by code names its account; one by QR must not even have the two fields."""
    by_code = ("code", request.account) if request.account else ()
    return request.device_key, *_device(request.requester.device), request.requester.location, *by_code


def _scan_ticket(_, request):
    """By ref or by code; the absent field in front keeps a code from ever being taken for a ref."""
    return (None, plain_code(request.code)) if request.code else (request.reference,)


def _approve_ticket(_, request):
    """The whole approval with its signature, so that the proof stands for exactly this one."""
    approval = request.approval
    return (approval.ticket, operation(approval.replaces), approval.account, approval.auth_epoch, approval.device_key_hash,
            approval.replaces, approval.approver, approval.envelope_hash, approval.lifetime_ms, approval.signature,
            *([request.number] if request.number else []))


def _reconcile(caller, request):
    """A view by its digest, or by its sessions; the word in front says which."""
    if request.set_digest:
        return caller.account, request.set_version, "digest", request.set_digest
    pairs = [field for viewed in request.sessions.sessions for field in (viewed.session, viewed.seq)]
    return caller.account, request.set_version, "list", *pairs


AUDIENCES = {0: "kindred-edge", 1: "kindred-edge", 2: "kindred-jwt-only"}

# The page's table: method → its fields, out of who asks and what is asked.
FIELDS = {
    ACCOUNT + "Register": lambda who, request: (who.account, request.device_key, *_device(request.device)),
    ACCOUNT + "SetLimit": lambda who, request: (who.account, request.limit),
    ACCOUNT + "ReplacePrimary": lambda who, request: (who.account, request.device_key, *_device(request.device),
                                                      int(request.keep_companions)),
    ACCOUNT + "Delete": lambda who, request: (who.account,),
    LIFECYCLE + "SignOutPrimary": lambda who, request: (who.account, int(request.end_companions)),
    LIFECYCLE + "ApproveRecovery": lambda who, request: (who.account, request.recovery),
    PAIRING + "OpenTicket": _open_ticket,
    PAIRING + "WatchTicket": lambda who, request: (request.ticket,),
    PAIRING + "ScanTicket": _scan_ticket,
    PAIRING + "ApproveTicket": _approve_ticket,
    PAIRING + "DenyTicket": lambda who, request: (request.ticket,),
    PAIRING + "CancelTicket": lambda who, request: (request.ticket,),
    SESSION + "Unlink": lambda who, request: (who.account, request.session),
    SESSION + "UnlinkOthers": lambda who, request: (who.account, who.session),
    SESSION + "Pin": lambda who, request: (who.account, request.session, int(request.pinned)),
    SESSION + "RotateDeviceKey": lambda who, request: (who.account, who.session, request.device_key),
    SESSION + "RenewToken": lambda who, request: (who.account, who.session, AUDIENCES[request.audience]),
    SESSION + "Reconcile": _reconcile,
}


def arguments(method, caller, request, signer=b""):
    """The hash that ties a proof to what is asked for, so that nobody between can change it. `signer` is the caller's key."""
    if method == PAIRING + "ApproveTicket" and len(signer) == 33:
        request = deepcopy(request)
        request.approval.signature = b""  # a P-256 signature is an absent field
    return sha256(canonical("kindred/arguments/v1", *FIELDS[method](caller, request)))


# --- Approval ------------------------------------------------------------------------------------------------------------


def operation(replaces):
    """The approval says in words whether it ends a session, and not only by an empty field."""
    return "link-replacing" if replaces else "link"


def approval_bytes(cluster, approval):
    """What the phone signs: this companion, this ticket, this account, this envelope. Takes the fields of the message."""
    return canonical("kindred/approval/v1", cluster, operation(approval.replaces), approval.account, approval.auth_epoch,
                     approval.ticket, approval.device_key_hash, approval.replaces, approval.approver, approval.envelope_hash,
                     approval.lifetime_ms)


# --- Tickets, codes, numbers, QR -----------------------------------------------------------------------------------------


def slot(device_key):
    """The first ten bits of the key's hash: spreads companions over the shards of a region."""
    return int.from_bytes(sha256(device_key)[:2], "big") >> 6


def ticket_id(region_index, device_key, request_id):
    """Follows from what the companion sent, so a repeated OpenTicket cannot make a second ticket."""
    return region_index.to_bytes(2, "big") + slot(device_key).to_bytes(2, "big") + sha256(device_key + request_id)[:12]


def plain_code(typed):
    """A code as it is signed: the eight letters in upper case, whatever else was typed between them."""
    return re.sub(r"[\s-]", "", typed).upper()


def number_to_match(device_key, ticket):
    """The four digits that both screens show. Each side computes them from what it holds itself."""
    digest = sha256(canonical("kindred/number/v1", device_key, ticket))
    return f"{int.from_bytes(digest[:8], 'big') % 10_000:04}"


# --- The chain of a session set ------------------------------------------------------------------------------------------


def beginning(account):
    """The digest of version 0, before there is any session."""
    return sha256(canonical("kindred/change/v1", account))


def change_bytes(digest_before, version, added, ended):
    """What is hashed for one change. `added` are (session, seq, device key), `ended` are (session, seq, number of reason)."""
    fields = ["kindred/change/v1", digest_before, version]
    for session, seq, device_key in added:
        fields += ["+", session, seq, device_key]
    for session, seq, reason in ended:
        fields += ["-", session, seq, reason]
    return canonical(*fields)
