"""What must not work, and how exactly it is refused.

A client has to tell "sign again", "start anew" and "never" apart, so the reason counts as much as the refusal.
"""

import os
import time

import jwt

import tokens
from ed25519 import SigningKey
from encoding import ACCOUNT, PAIRING, SESSION, base64url, from_base64url


def proofs(home):
    """A wrong key, a stale nonce, a request id that was used for something else."""
    same, refused, phone = home.witness.same, home.witness.refused, home.phone
    right, phone.key = phone.key, SigningKey()
    refused("a wrong key", "PROOF_INVALID", "who cannot sign is told PROOF_INVALID whatever its nonce",
            lambda: phone.ask(ACCOUNT + "SetLimit", limit=5))
    phone.key = right
    method, request_id = ACCOUNT + "SetLimit", os.urandom(16)
    send = lambda nonce, limit=5: home.cluster.send(method, phone.sign(method, request_id, nonce, limit=limit))  # noqa: E731
    stale = refused("a nonce that no shard has made", "NONCE_STALE", "nonce is absent, too old, or of another shard",
                    lambda: send(os.urandom(24)))
    fresh = from_base64url(stale.metadata["nonce"])
    same("length of a nonce", 24, len(fresh), "To a device a nonce is opaque: 24 bytes")
    reply, following = send(fresh)
    same("the next nonce", 24, len(following), "metadata: `kindred-nonce-bin`, the 24 bytes.")
    same("an answered request, whatever its nonce", reply, send(b"")[0], "retry gets its answer whatever its nonce")
    refused("other arguments under that id", "REQUEST_ID_REUSED", "other arguments is REQUEST_ID_REUSED",
            lambda: send(following, 6))


def steps_until(watch, wanted):
    """What a ticket's watch tells until that step, or until its end. Steps before it may be left out, so nobody counts them."""
    steps = []
    while wanted not in steps and (event := watch.next()):
        steps.append(event.WhichOneof("event"))
    return steps


def tickets(home):
    """Denied, cancelled, approved before anybody scanned, and locked."""
    refused, phone, guest = home.witness.refused, home.phone, home.guest
    ticket = guest.open_ticket()
    watch, scan = guest.watch(ticket.ticket), phone.scan(ticket.qr_payload)
    phone.ask(PAIRING + "DenyTicket", about=ticket.ticket, ticket=ticket.ticket)
    home.witness.same("end of a denied ticket", "refused", steps_until(watch, None)[-1], "It will not be linked. Terminal.")
    refused("approving what was denied", "TICKET_DENIED", "The owner said no.", lambda: phone.approve(scan))
    ticket = guest.open_ticket()
    scan.ticket = ticket.ticket
    refused("approving before scanning", "TICKET_NOT_READY", "an approval before a scan, say", lambda: phone.approve(scan))
    outcome = guest.ask(PAIRING + "CancelTicket", about=ticket.ticket, ticket=ticket.ticket).WhichOneof("outcome")
    home.witness.same("a ticket that is given up", "cancelled", outcome, "Cancelled; it will never be linked.")
    refused("scanning what was given up", "TICKET_CANCELLED", "The companion cancelled the ticket.",
            lambda: phone.scan(ticket.qr_payload))
    ticket = guest.open_ticket(account=home.account)
    home.watch.until("link_requested", lambda asked: asked.ticket == ticket.ticket)
    wrong = "BBBB-BBBB" if ticket.code != "BBBB-BBBB" else "CCCC-CCCC"
    for left in (4, 3, 2, 1, 0):
        refused("a wrong code", "CODE_MISMATCH", "and a wrong code costs one of five tries", lambda: phone.scan(wrong), left=left)
    refused("the right code after five wrong ones", "TICKET_LOCKED", "whatever is typed from then on is TICKET_LOCKED",
            lambda: phone.scan(ticket.code))


def approvals(home):
    """Approvals that were used, altered, or are for another key; some of them in one stream with a good one."""
    same, refused, phone = home.witness.same, home.witness.refused, home.phone
    method = PAIRING + "ApproveTicket"
    ticket = home.guest.open_ticket()
    watch, scan = home.guest.watch(ticket.ticket), phone.scan(ticket.qr_payload)
    swapped = type(scan).FromString(scan.SerializeToString())
    swapped.device_key = SigningKey().public
    refused("approval of another key", "APPROVAL_INVALID", "does not cover this ticket, key, envelope or account",
            lambda: phone.approve(swapped))
    altered = phone.approval(scan)
    altered.lifetime_ms += 1
    nonce = phone.nonces[scan.ticket]
    requests = [phone.sign(method, os.urandom(16), nonce, approval=approval) for approval in (altered, phone.approval(scan))]
    batch = home.cluster.protos.request(PAIRING + "ApproveStream", approvals=[
        {"number": number, "request": request} for number, request in enumerate(requests)])
    stream, answers = home.cluster.follow(PAIRING + "ApproveStream", iter([batch]), 1), {}
    while reply := stream.next():
        answers |= {answer.number: answer for answer in reply.answers}
    same("answers of a stream", {0: "status", 1: "reply"},
         {number: answer.WhichOneof("result") for number, answer in answers.items()},
         "Each is answered as it would be")
    linked = home.guest.await_linked(watch)
    same("receipt in the stream", linked.receipt, answers[1].reply.receipt, "// What ApproveTicket would have answered.")
    refused("a replayed approval", "TICKET_ALREADY_USED", "or its single use is spent", lambda: phone.approve(scan))
    again = home.guest.open_ticket()
    scan = phone.scan(again.qr_payload)
    refused("a key that is linked already", "DEVICE_KEY_ALREADY_LINKED", "This device key has a session in the account already",
            lambda: phone.approve(scan), session=home.guest.session.hex())


def names(home):
    """Things that are not there, values out of bounds, and roles that may not."""
    refused, phone, guest, nobody = home.witness.refused, home.phone, home.guest, os.urandom(16)
    refused("an unknown session", "SESSION_UNKNOWN", "The account never had such a session.",
            lambda: phone.ask(SESSION + "Unlink", session=nobody))
    refused("an unknown account", "ACCOUNT_NOT_FOUND", "No such account.",
            lambda: home.cluster.ask(SESSION + "ListSessions", account=nobody))
    refused("a limit of nothing", "INVALID_REQUEST", "A field is missing or out of bounds",
            lambda: phone.ask(ACCOUNT + "SetLimit", limit=0),
            field="limit")
    refused("a companion that sets the limit", "CALLER_NOT_ALLOWED", "This caller may not do this.",
            lambda: guest.ask(ACCOUNT + "SetLimit", limit=5))


def tampered_tokens(home):
    """Tokens are checked from the published keys alone; whatever was changed in one must show."""
    same, check, phone = home.witness.same, home.web.check, home.phone
    reply = phone.ask(SESSION + "RenewToken", audience="JWT_ONLY", device_wall_ms=1)
    good = reply.token.jwt
    claims = check(good, "kindred-jwt-only")
    same("life of a token for filters", 300, claims["exp"] - claims["iat"], "filters that check a JWT and know nothing else")
    same("whose it is", (home.account, phone.session.hex(), base64url(tokens.thumbprint(phone.key.public))),
         (tokens.account_of(claims["sub"]), claims["sid"], claims["cnf"]["jkt"]), "the account's id as a path segment")
    same("a clock of 1970 is behind", True, reply.clock_ahead_ms < 0, "How far the device's clock is ahead of the node's, ms")

    def verdict(token, audience="kindred-jwt-only"):
        """What whoever has only the keys makes of it, and what a node does."""
        try:
            alone = "taken" if check(token, audience) else ""
        except tokens.NotTaken:
            alone = "refused"
        return alone, home.cluster.ask(SESSION + "Validate", token=token).WhichOneof("verdict")

    head, body, signature = good.split(".")
    kid = jwt.get_unverified_header(good)["kid"]
    other = base64url(from_base64url(body).replace(claims["sid"].encode(), os.urandom(16).hex().encode()))
    unsigned = base64url(f'{{"alg":"none","typ":"at+jwt","kid":"{kid}"}}'.encode())
    same("a good token", ("taken", "valid"), verdict(good), "| none of these, `exp` passed or not | VALID |")
    same("a token for others", ("refused", "valid"), verdict(good, "kindred-edge"),
         "| `aud` | `kindred-edge` or `kindred-jwt-only`")
    for what, token, quote in (
            ("names another session", f"{head}.{other}.{signature}", "| signature wrong | MALFORMED"),
            ("has another signature", f"{head}.{body}.{base64url(bytes(64))}", "| signature wrong | MALFORMED"),
            ("has none", f"{unsigned}.{body}.", "Another `alg` or `typ`, or a `crit`, is no token."),
            ("is signed by a stranger", f"{head}.{body}.{base64url(SigningKey().sign(f'{head}.{body}'.encode()))}",
             "| signature wrong | MALFORMED")):
        same(f"a token that {what}", ("refused", "malformed"), verdict(token), quote)
    # Where tokens have a place in a status list, the list knows of the guest, whom the owner has sent away.
    if "status" in home.guest_claims:
        until = time.monotonic() + 50
        while not home.web.has_ended(home.guest_claims) and time.monotonic() < until:
            time.sleep(0.5)
        same("an unlink in the status list", (True, False), (home.web.has_ended(home.guest_claims), home.web.has_ended(
            check(phone.ask(SESSION + "RenewToken").token.jwt))), "An unlink is seen within 50 s")
