"""Talks to a Kindred cluster with nothing but its documents in hand.

    python run.py vectors FILE                            recomputes docs/reference/encoding-vectors.json
    python run.py cluster PAGE PROTOS NODES WEB TLSDIR    lives through a household's life on a cluster

NODES are gateways' gRPC listeners, host:port by comma; WEB is the host:port of the public HTTP documents; TLSDIR has ca.pem,
gateway.pem, gateway.key, operator.pem and operator.key.

Exits with 0 if all is as documented, with 1 if not, and then says which line of which document made it expect something else;
with 2 for a wrong command line.
"""

import os
import sys
import time
from itertools import cycle
from pathlib import Path

import arriving
import leaving
import refusals
from devices import Device, P256Key
from ed25519 import SigningKey
from encoding import ACCOUNT, SESSION, Forked
from tokens import NotTaken, PublicDocuments
from wire import Cluster, Protos, Refused, Unanswered
from witness import Documents, Unexpected, Witness

LIFE = (arriving.register, arriving.link_by_qr, arriving.link_by_code, arriving.validate, arriving.pin,
        arriving.limit, arriving.rotate, leaving.reconcile, leaving.unlink, leaving.lock, leaving.replace_phone,
        refusals.proofs, refusals.tickets, refusals.approvals, refusals.names, refusals.tampered_tokens,
        leaving.delete)


class Household:
    """The people, and what they know."""

    def __init__(self, cluster, operator, web, witness, key_types):
        self.key_types = cycle(key_types)
        self.cluster, self.operator, self.web, self.witness = cluster, operator, web, witness
        told = [cluster.ask(ACCOUNT + "GetCluster", node) for node in range(len(cluster.nodes))]
        self.cluster_id, self.regions = told[0].cluster, list(told[0].regions)
        self.region_of_node = [answer.region for answer in told]
        witness.same("the cluster's id, at every node", {self.cluster_id}, {answer.cluster for answer in told},
                     "Its id, 16 bytes; part of everything that is signed")
        # Ids are bytes: a blank, a slash and an umlaut show whether everybody spells them alike.
        self.account = "Anne & Söhne/".encode() + os.urandom(4)
        self.phone = self.device(0, "android", "Anne's phone")
        self.laptop = self.device(1, "desktop", "Laptop")
        self.tablet = self.device(2, "web", "Tablet")
        self.guest = self.device(1, "web", "Guest")

    def device(self, node, platform, name):
        """A new installation near that node."""
        return Device(self.cluster, self.cluster_id, node, platform, name, next(self.key_types)())

    def region_near(self, device):
        """The region of the node that a device reaches."""
        return self.region_of_node[device.node % len(self.region_of_node)]

    def ask(self, method, /, node=0, **fields):
        """A gateway's question about this account."""
        return self.cluster.ask(SESSION + method, node, account=self.account, **fields)

    def verdict(self, device, **how):
        """What a gateway is told about a device's session."""
        return self.ask("Validate", device.node, session=device.session, **how)

    def check_list(self, *devices):
        """The list has exactly these devices, and its digest is the one that follows from all changes so far."""
        listed = self.ask("ListSessions", node=2)
        while not self.watch.view.compare(listed.set_version, listed.set_digest, listed.sessions):
            self.watch.until("change")
        self.witness.same("live sessions, in order of their numbers", [device.session for device in devices],
                          [record.session for record in listed.sessions], "// Live sessions, by seq.")
        return listed

    def live(self):
        """All of it, in order; raises at the first answer that is not as the documents say."""
        for act in LIFE:
            act(self)


def vectors(file):
    """The command `vectors`."""
    import vectors as computed  # it computes them all as it is loaded, which the other command need not wait for

    count, wrong = computed.differences(Path(file).read_text())
    if wrong:
        print("vectors that differ:", *wrong, sep="\n")
        return 1
    print(f"{count} vectors agree")
    return 0


def cluster(page, protos, nodes, web, tls):
    """The command `cluster`."""
    begun, compiled, witness = time.monotonic(), Protos(protos), Witness(Documents(page, protos))
    nodes = nodes.split(",")
    try:
        operator = Cluster(compiled, nodes, tls, "operator")
        # Devices take the key types in turn, so between the two households every device has each type.
        for key_types in ((SigningKey, P256Key), (P256Key, SigningKey)):
            Household(Cluster(compiled, nodes, tls), operator, PublicDocuments(web), witness, key_types).live()
    except Unexpected as unexpected:
        print(unexpected)
    except (Refused, Unanswered, Forked, NotTaken, OSError) as broken:
        print(witness.explain(broken))
    else:
        print(f"two households lived on {len(nodes)} nodes: {witness.agreed} answers as documented, "
              f"{time.monotonic() - begun:.1f} s")
        return 0
    return 1


def main(arguments):
    """Picks the command by its name and the number of its arguments."""
    match arguments:
        case ["vectors", file]:
            return vectors(file)
        case ["cluster", page, protos, nodes, web, tls]:
            return cluster(page, protos, nodes, web, tls)
    print(__doc__.strip(), file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
