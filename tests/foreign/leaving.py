"""The second half: sessions end, each by name and with a tombstone, and everybody can find out why.

What must never happen is watched all along: `home.check_list` fails if anybody is missing whom nobody sent away.
"""

import os

from devices import AccountWatch
from encoding import ACCOUNT, SESSION, View
from wire import name_of


def reason_of(tombstone):
    """Why a session ended, by name."""
    return name_of(tombstone, "reason")


def viewed(view):
    """A view as Reconcile takes it when it is sent as a list."""
    return {"sessions": [{"session": session, "seq": seq} for session, seq in view.sessions.items()]}


def why(home, **how):
    """How a session ended."""
    return home.cluster.ask(SESSION + "WhySignedOut", **how).ended


def reconcile(home):
    """Somebody who was away compares what they have with what is, and is told the difference, never just a new truth."""
    same, now = home.witness.same, home.watch.view
    early = home.watch.past[3]  # phone, laptop and tablet; the tablet has gone since
    answer = home.phone.ask(SESSION + "Reconcile", account=home.account, set_version=now.version, set_digest=now.digest)
    same("a view that is up to date", "in_sync", answer.WhichOneof("result"), "// The view is the set.")
    behind = home.ask("Reconcile", 1, set_version=early.version, sessions=viewed(early)).behind
    same("who has gone since", [home.tablet.session], [dead.session.session for dead in behind.ended],
         "Tombstones of those sessions of a list that have ended.")
    for change in behind.changes:
        early.take(change)
    same("an old view with the changes since", (now.version, now.digest), (early.version, early.digest),
         "Every change after it, +1 each.")
    stranger = {"session": os.urandom(16), "seq": 1}
    odd = home.ask("Reconcile", 2, set_version=now.version, sessions={"sessions": [stranger]}).diverged
    same("a view that never was", (["unknown"], set(now.sessions)),
         ([one.WhichOneof("standing") for one in odd.unexpected], {record.session for record in odd.missing}),
         "// The view never was the set.")
    alone = View(home.account)
    alone.sessions = {home.phone.session: now.sessions[home.phone.session]}
    others = sorted(now.sessions.keys() - alone.sessions.keys(), key=now.sessions.get)
    home.witness.refused("a signed list without the companions", "WOULD_DROP_SIBLINGS", "The signed list lacks live sessions",
                         lambda: home.phone.ask(SESSION + "Reconcile", account=home.account, set_version=now.version,
                                                sessions=viewed(alone)),
                         sessions=",".join(session.hex() for session in others), set_version=now.version)
    second = AccountWatch(home.cluster, 2, home.account, home.watch.past[2])
    while second.view.version < now.version:
        second.until("change")
    same("a watch that was resumed", now.digest, second.view.digest, "Every membership change after a set_version, in order")


def unlink(home):
    """The owner sends the guest away. The guest learns it by name, and by every way there is to ask."""
    same, refused, phone, guest = home.witness.same, home.witness.refused, home.phone, home.guest
    token, request_id = guest.ask(SESSION + "RenewToken").token.jwt, os.urandom(16)
    home.guest_claims = home.web.check(token)  # for the status list, which `refusals.tampered_tokens` looks at
    young = home.verdict(guest).valid.session.quarantine_until_ms
    refused("a young session ends a sibling", "QUARANTINED_ACTOR", "Companions may end only themselves",
            lambda: guest.ask(SESSION + "Unlink", session=home.laptop.session), until_ms=young)
    reply = phone.ask(SESSION + "Unlink", request_id=request_id, session=guest.session)
    stone = reply.tombstone
    same("the tombstone", ("USER_UNLINKED_FROM_PRIMARY", phone.session, request_id, guest.session),
         (reason_of(stone), stone.actor_session, stone.command, stone.session.session), "// The primary unlinked it.")
    same("the same unlink again", reply, phone.ask(SESSION + "Unlink", request_id=request_id, session=guest.session),
         "An id that was answered before gets the same answer")
    again = phone.ask(SESSION + "Unlink", session=guest.session)
    same("another unlink", (True, stone), (again.already_ended, again.tombstone),
         "If the session had ended before, the tombstone of then.")
    told = refused("the guest's next call", "SIGNED_OUT", "The caller's own session has ended",
                   lambda: guest.ask(SESSION + "RenewToken"))
    same("the tombstone that the guest gets", stone, told.tombstone, "is among the details.")
    same("a good token of an ended session", stone, home.cluster.ask(SESSION + "Validate", token=token).signed_out.tombstone,
         "one that has ended is SIGNED_OUT with its tombstone whatever the token's age")
    for how in ({"session": guest.session}, {"device_key": guest.key.public}):
        same(f"why, by {list(how)[0]}", stone, why(home, account=home.account, **how),
             "The tombstone of a session, named by its id")
    same("why, by token", stone, why(home, token=token),
         "By any token of it, however old.")
    same("why not", home.laptop.session, home.ask("WhySignedOut", session=home.laptop.session).active.session,
         "// It is live.")
    home.check_list(phone, home.laptop)


def lock(home):
    """An operator locks the account and opens it again. Nobody is signed out by that. Needs an operator's certificate."""
    same, refused, phone = home.witness.same, home.witness.refused, home.phone
    fields = {"account": home.account, "request_id": os.urandom(16)}
    refused("a gateway that locks", "CALLER_NOT_ALLOWED", "one that is not for the caller CALLER_NOT_ALLOWED",
            lambda: home.cluster.ask(ACCOUNT + "Lock", **fields))
    home.operator.ask(ACCOUNT + "Lock", 1, **fields)
    same("verdict while it is locked", "suspended", home.verdict(home.laptop).WhichOneof("verdict"), "Validate says SUSPENDED")
    refused("a token while it is locked", "ACCOUNT_LOCKED", "of a locked account, ACCOUNT_LOCKED",
            lambda: phone.ask(SESSION + "RenewToken"))
    opened = home.operator.ask(ACCOUNT + "Unlock", 2, account=home.account, request_id=os.urandom(16))
    refused("a proof from before", "EPOCH_CHANGED", "auth_epoch has moved on", lambda: phone.ask(ACCOUNT + "SetLimit", limit=4),
            auth_epoch=opened.auth_epoch)
    phone.catch_up()
    home.check_list(phone, home.laptop)


def replace_phone(home):
    """Anne has a new phone. The laptop stays, and the old phone is told what became of it."""
    same, refused, old = home.witness.same, home.witness.refused, home.phone
    new, request_id = home.device(2, "ios", "Anne's new phone"), os.urandom(16)
    refused("nothing said of the companions", "INVALID_REQUEST", "There is no default: unset is INVALID_REQUEST.",
            lambda: old.replace_by(new), field="keep_companions")
    reply = old.replace_by(new, keep_companions=True, request_id=request_id)
    same("who has ended", [("PRIMARY_REPLACED", old.session)],
         [(reason_of(one), one.session.session) for one in reply.tombstones],
         "the old primary's, and those of the companions if they were not kept.")
    same("the same replacement again", reply, old.replace_by(new, keep_companions=True, request_id=request_id),
         "An id that was answered before gets the same answer")
    refused("the old phone's next call", "SIGNED_OUT", "The caller's own session has ended",
            lambda: old.ask(ACCOUNT + "SetLimit", limit=4))
    home.phone = new
    home.check_list(home.laptop, new)
    refused("a proof of the laptop from before", "EPOCH_CHANGED",
            "auth_epoch after it; approvals and proofs under an older one are void.",
            lambda: home.laptop.ask(SESSION + "Unlink", session=home.laptop.session), auth_epoch=reply.auth_epoch)


def delete(home):
    """The account ends, and with it the watch. What stays is enough to tell every device what happened."""
    same, refused, phone = home.witness.same, home.witness.refused, home.phone
    live = [record.session for record in home.check_list(home.laptop, phone, home.guest).sessions]
    reply = phone.ask(ACCOUNT + "Delete")
    same("stubs of all who were live", [("ACCOUNT_DELETED", session, True) for session in live],
         [(reason_of(one), one.session.session, one.stub) for one in reply.stubs],
         "What stays of each session that was live, by seq.")
    same("version after it", reply.set_version, home.watch.until("deleted").set_version, "The account was deleted. Terminal.")
    same("the watch is over", True, home.watch.ended(), "Ends by error, by the caller, or with the account")
    refused("the same id anew", "ACCOUNT_EXISTS", "its id is never registered again",
            lambda: home.device(0, "android", "Somebody").register(home.account))
