"""Talks to a Kindred cluster with nothing but its documents in hand.

    python run.py vectors FILE                   recomputes docs/reference/encoding-vectors.json
    python run.py register PROTOS NODE TLSDIR    registers an account with a signed call over mutual TLS

NODE is the host:port of a node's listener for gateways; TLSDIR has ca.pem, gateway.pem and gateway.key.

Exits with 0 if all is as documented, with 1 if not, and with 2 for a wrong command line.
"""

import os
import sys
from pathlib import Path

from encoding import ACCOUNT, Caller, arguments, proof_bytes
from keys import P256Key
from wire import Node, Protos

GET_NONCE = "kindred.session.v1.Nonces/GetNonce"
REGISTER = ACCOUNT + "Register"


def vectors(file):
    """The command `vectors`."""
    import vectors as computed  # it computes them all as it is loaded, which the other command need not wait for

    count, wrong = computed.differences(Path(file).read_text())
    if wrong:
        print("vectors that differ:", *wrong, sep="\n")
        return 1
    print(f"{count} vectors agree")
    return 0


def register(folder, address, tls):
    """The command `register`."""
    protos = Protos(folder)
    node = Node(protos, address, tls)
    key = P256Key()
    request_id = os.urandom(16)
    # Ids are bytes: a blank, a slash and an umlaut show whether both sides spell them alike.
    caller = Caller("Anne & Söhne/".encode() + os.urandom(4))
    offer = node.send(GET_NONCE, protos.request(GET_NONCE, account=caller.account))
    device = {"platform": "android", "app_version": "1.0", "display_name": b"Anne's phone"}
    proof = {"account": caller.account, "request_id": request_id, "nonce": offer.nonce, "device_key": key.public}
    request = protos.request(REGISTER, account=caller.account, device_key=key.public, device=device, proof=proof)
    hashed = arguments(REGISTER, caller, request)
    request.proof.signature = key.sign(proof_bytes(offer.cluster, REGISTER, caller, request_id, hashed, offer.nonce))
    print(f"registered the session {node.send(REGISTER, request).session.hex()}")
    return 0


def main(words):
    """Picks the command by its name and the number of its arguments."""
    match words:
        case ["vectors", file]:
            return vectors(file)
        case ["register", protos, node, tls]:
            return register(protos, node, tls)
    print(__doc__.strip(), file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
