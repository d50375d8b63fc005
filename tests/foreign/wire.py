"""gRPC to a node: the protos compiled at run time, and mutual TLS.

Requests are written as keyword arguments and built by protobuf itself, so no generated module is kept, and a field that the
protos do not have is an error at once.
"""

import socket
import ssl
import time
from importlib import resources
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

SERVICES = ("account/v1/account", "session/v1/nonces")


class Protos:
    """Every method of those services, by its full name."""

    def __init__(self, folder):
        with TemporaryDirectory(prefix="kindred-protos-") as work:
            out = Path(work, "all.binpb")
            wanted = [f"kindred/{name}.proto" for name in SERVICES]
            if protoc.main(["protoc", f"-I{folder}", f"-I{resources.files('grpc_tools') / '_proto'}",
                            "--include_imports", f"--descriptor_set_out={out}", *wanted]):
                raise SystemExit(f"the protos in {folder} do not compile")
            files = descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file
        self._pool = descriptor_pool.DescriptorPool()
        for file in files:
            self._pool.AddSerializedFile(file.SerializeToString())

    def method(self, name):
        """A method by the name that proofs sign, which is also its path: `kindred.session.v1.Session/Unlink`."""
        service, _, method = name.partition("/")
        return self._pool.FindServiceByName(service).FindMethodByName(method)

    def request(self, name, /, **fields):
        """A request of that method. Nested messages are dicts, enums are names."""
        return message_factory.GetMessageClass(self.method(name).input_type)(**fields)


class Node:
    """One node, as a gateway reaches it."""

    def __init__(self, protos, node, tls):
        trust, certificate, key = (Path(tls, name) for name in ("ca.pem", "gateway.pem", "gateway.key"))
        credentials = grpc.ssl_channel_credentials(trust.read_bytes(), key.read_bytes(), certificate.read_bytes())
        # gRPC insists on a name in the node's certificate, where Kindred looks at its URI. Should the certificate not have the
        # name that is dialled, any name that it does have will serve.
        host, names = node.rpartition(":")[0], names_of_node(node, trust, certificate, key)
        other = [] if host in names else [("grpc.ssl_target_name_override", name) for name in names[:1]]
        self._protos, self._channel = protos, grpc.secure_channel(node, credentials, other)

    def send(self, name, request):
        """One request, one reply. The same bytes are sent again while the cluster is unavailable."""
        reply = message_factory.GetMessageClass(self._protos.method(name).output_type)
        call = self._channel.unary_unary(f"/{name}", response_deserializer=reply.FromString)
        give_up = time.monotonic() + 30
        while True:
            try:
                return call(request.SerializeToString(), timeout=30)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.UNAVAILABLE or time.monotonic() > give_up:
                    raise
            time.sleep(0.5)


def names_of_node(node, trust, certificate, key):
    """Looks at a node's certificate before gRPC does, which compares names only: its one URI must say `node`. Returns the names
    that gRPC would take. This is a connection of its own, so it finds mistakes, not somebody who stands between."""
    context = ssl.create_default_context(cafile=trust)
    context.check_hostname = False
    context.load_cert_chain(certificate, key)
    host, _, port = node.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=10) as plain, context.wrap_socket(plain) as secured:
        shown = secured.getpeercert()
    names = shown["subjectAltName"]
    uris = [name for kind, name in names if kind == "URI"]
    if len(uris) != 1 or not uris[0].startswith("spiffe://kindred/") or uris[0].split("/")[4] != "node":
        raise SystemExit(f"{node} is no node of Kindred: its certificate says {uris}")
    # In a certificate without any, gRPC takes the subject's common name for one. The URI itself it never compares.
    return [name for kind, name in names if kind in ("DNS", "IP Address")] or \
           [value for part in shown["subject"] for kind, value in part if kind == "commonName"]
