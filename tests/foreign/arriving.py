"""The first half of a household's life: it is founded, devices arrive, gateways ask about them.

Each act leaves the household in a state that the next one goes on from, and every answer is held against the documents.
"""

import os

from devices import AccountWatch
from encoding import ACCOUNT, PAIRING, SESSION, number_to_match, read_qr, ticket_id
from wire import name_of


def register(home):
    """The phone founds the account; whoever watches sees the set begin at version 0."""
    same, request_id = home.witness.same, os.urandom(16)
    first = home.phone.register(home.account, request_id)
    same("home of a new account", home.region_of_node[0], first.home_region, "the answering node's region if empty")
    same("version at registration", 1, first.set_version, "Who begins with version 0, the digest above and no session")
    same("the same registration again", first, home.phone.register(home.account, request_id),
         "A repeat with the same request id and key is the same claim and gets the same answer")
    home.watch = AccountWatch(home.cluster, 1, home.account)
    home.watch.until("change")
    home.check_list(home.phone)


def link_by_qr(home):
    """The laptop shows a QR code, the phone scans and approves, an envelope goes along."""
    same, laptop, phone = home.witness.same, home.laptop, home.phone
    request_id, envelope = os.urandom(16), os.urandom(100)
    ticket = laptop.open_ticket(request_id)
    region = home.region_near(laptop)
    code = read_qr(ticket.qr_payload)
    same("ticket id", ticket_id(home.regions.index(region), laptop.key.public, request_id), ticket.ticket,
         "index of the region (2, big-endian)")
    same("ref, key and region in the QR code", (ticket.reference, laptop.key.public, region),
         (code.reference, code.device_key, code.region), "kindred://link/1?r=<ref>&k=<device key>&n=<nonce>&g=<region name>")
    same("ticket of the same request", ticket.ticket, laptop.open_ticket(request_id).ticket,
         "the same request id in the same region finds the same ticket")
    watch = laptop.watch(ticket.ticket)
    same("first step of an open ticket", "offered", watch.next().WhichOneof("event"), "WatchTicket tells where a ticket stands")
    scan = phone.scan(ticket.qr_payload)
    same("who asks", (laptop.words["display_name"], "Lyon"), (scan.requester.device.display_name, scan.requester.location),
         "Who asks to be linked, shown to the owner before approval.")
    receipt = phone.approve(scan, envelope)
    linked = laptop.await_linked(watch)
    same("what the companion is told", (home.account, receipt, receipt.session, envelope),
         (linked.account, linked.receipt, linked.session, linked.envelope), "LINKED comes with the envelope and a token.")
    same("after the terminal event", None, watch.next(), "the terminal event; resume by calling again.")
    claims = home.web.check(linked.token.jwt)
    same("whose token it is", (laptop.session.hex(), 1), (claims["sid"], claims["gen"]), "the session, 32 lower-case hex")
    home.watch.until("change")
    same("digest of the receipt", home.watch.view.digest, receipt.digest_after, "Digest of the change chain after, 32 bytes.")
    same("sessions of the receipt", [phone.session, laptop.session], list(receipt.sessions_after), "Sessions after, by seq.")
    # Somebody who only has the watch secret sees that it worked, and gets nothing to use.
    request = home.cluster.protos.request(PAIRING + "WatchTicket", ticket=ticket.ticket, watch_secret=ticket.watch_secret)
    seen = home.cluster.follow(PAIRING + "WatchTicket", request, 2).next().linked
    same("LINKED by secret", (laptop.session, b"", False), (seen.session, seen.envelope, seen.HasField("token")),
         "LINKED comes without the envelope and without a token.")


def link_by_code(home):
    """The tablet shows letters, the owner types them, both screens show a number."""
    same, refused, tablet, phone = home.witness.same, home.witness.refused, home.tablet, home.phone
    ticket = tablet.open_ticket(account=home.account)
    watch = tablet.watch(ticket.ticket)
    asked = home.watch.until("link_requested")
    same("who asks by code", ticket.ticket, asked.ticket, "A companion asks to be linked by code; it waits")
    wrong = "BBBB-BBBB" if ticket.code != "BBBB-BBBB" else "CCCC-CCCC"
    refused("a wrong code", "CODE_MISMATCH", "a code that was typed: then it finds the account's latest CODE ticket",
            lambda: phone.scan(wrong), left=4)
    scan = phone.scan(f" {ticket.code.lower().replace('-', ' ')}")
    same("a number is asked for", True, scan.number_match, "The approval must carry the number that both screens show.")
    refused("approval without the number", "STEP_UP_REQUIRED", "ticket needs the number that both screens show",
            lambda: phone.approve(scan))
    number = number_to_match(scan.device_key, scan.ticket)
    same("number on both screens", number_to_match(tablet.key.public, ticket.ticket), number, "The companion computes it from")
    phone.approve(scan, number=number)
    tablet.await_linked(watch)
    home.watch.until("link_request_over", lambda over: over.ticket == ticket.ticket)
    home.check_list(phone, home.laptop, tablet)


def validate(home):
    """Gateways ask about sessions: by ids, by token, one by one and in batches."""
    same, laptop = home.witness.same, home.laptop
    valid = home.verdict(laptop)
    same("verdict by ids", laptop.key.public, valid.valid.session.device_key, "// The session is live.")
    token = laptop.ask(SESSION + "RenewToken").token.jwt
    ask = lambda **how: home.cluster.ask(SESSION + "Validate", 2, token=token, **how)  # noqa: E731
    same("whose the token is", (home.account, laptop.session), (ask().subject.account, ask().subject.session),
         "With a token that verifies: whose it is.")
    same("a token in other hands", "TOKEN_HOLDER", name_of(ask(holder=home.tablet.key.public).malformed, "problem"),
         "bound to another device key than the one that the device has proved")
    questions = [{"account": home.account, "session": laptop.session}, {"token": token}, {"token": token[:-9] + "AAAAAAAAA"},
                 {"account": home.account, "session": b"short"}, {"account": home.account, "session": os.urandom(16)}]
    requests = [home.cluster.protos.request(SESSION + "ValidateStream", batch=batch, questions=questions[:batch])
                for batch in (5, 1)]
    stream = home.cluster.follow(SESSION + "ValidateStream", iter(requests))
    first, second, end = stream.next(), stream.next(), stream.next()
    same("answers in the order of the questions", ([5, 1], None), ([first.batch, second.batch], end),
         "Each message is answered by one, in the")
    same("verdicts of a batch", ["valid", "valid", "malformed", "malformed", "undetermined"],
         [reply.WhichOneof("verdict") for reply in first.replies], "one question that is malformed has the verdict MALFORMED")
    same("keys by gRPC and by HTTP", {key.kid for key in home.cluster.ask("kindred.edge.v1.Keys/GetKeys").keys},
         {key["kid"] for key in home.web.get("/.well-known/jwks.json")["keys"]}, "the same as a JWK Set (RFC 7517)")


def pin(home):
    """The owner protects the laptop, and lets it go again."""
    for pinned in (True, False):
        reply = home.phone.ask(SESSION + "Pin", session=home.laptop.session, pinned=pinned)
        home.witness.same("pinned", pinned, reply.session.pinned, "// The session as it now is.")
        home.watch.until("records", lambda now: [one.pinned for one in now.sessions] == [False, pinned, False])


def limit(home):
    """No room for a third companion; then the third takes the tablet's place, by name."""
    same, phone, guest = home.witness.same, home.phone, home.guest
    phone.ask(ACCOUNT + "SetLimit", limit=2)
    ticket = guest.open_ticket()
    watch, scan = guest.watch(ticket.ticket), phone.scan(ticket.qr_payload)
    same("room, as the phone is told", (2, 2), (scan.companions, scan.companion_limit), "// Companions now.")
    quote = "No room (\"now\", \"max\" in the metadata)."
    home.witness.refused("one too many", "COMPANION_LIMIT_REACHED", quote, lambda: phone.approve(scan), now=2, max=2)
    while (event := watch.next()).WhichOneof("event") != "refused":
        pass
    same("what the companion is told", "COMPANION_LIMIT_REACHED", name_of(event.refused, "reason"),
         "It will not be linked. Terminal.")
    phone.link(guest, replaces=home.tablet.session)
    ended = home.verdict(home.tablet).signed_out.tombstone
    same("why the tablet left", ("REPLACED_BY_LINK", phone.session), (name_of(ended, "reason"), ended.actor_session),
         "A link whose approval named it took its place.")
    home.check_list(phone, home.laptop, guest)


def rotate(home):
    """The laptop gets another key. Nobody joins or leaves, and tokens for the old key are out."""
    same, laptop, old = home.witness.same, home.laptop, home.laptop.key
    token = laptop.ask(SESSION + "RenewToken").token.jwt
    same("generation of the new key", 2, laptop.rotate_key().session.key_generation, "Raised by a change of its key only.")
    verdict = home.cluster.ask(SESSION + "Validate", token=token)
    same("a token for the old key", "TOKEN_ROTATED", name_of(verdict.stale, "problem"),
         "the session has another device key since.")
    claims = home.web.check(laptop.ask(SESSION + "RenewToken").token.jwt)
    same("generation in the new token", 2, claims["gen"], "key generation of the session's device key")
    laptop.key, new = old, laptop.key
    home.witness.refused("the old key", "PROOF_INVALID", "The old one proves nothing from then on",
                         lambda: laptop.ask(SESSION + "RenewToken"))
    laptop.key = new
    home.check_list(home.phone, laptop, home.guest)
