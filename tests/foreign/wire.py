"""gRPC to a cluster: the protos compiled at run time, mutual TLS, and refusals as Python exceptions.

Requests are written as keyword arguments and built by protobuf itself, so no generated module is kept, and a field that the
protos do not have is an error at once.
"""

import queue
import socket
import ssl
import threading
import time
from importlib import resources
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

SERVICES = ("account/v1/account", "pairing/v1/pairing", "session/v1/session", "edge/v1/keys",
            "edge/v1/revocations")

# The details of a refusal are messages of googleapis, which grpcio does not bring along. These are the fields that are used.
GOOGLE_RPC = """syntax = "proto3";
package google.rpc;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
message Status { int32 code = 1; string message = 2; repeated google.protobuf.Any details = 3; }
message ErrorInfo { string reason = 1; string domain = 2; map<string, string> metadata = 3; }
message RetryInfo { google.protobuf.Duration retry_delay = 1; }
"""


class Protos:
    """Every message and method of the public services, by its full name."""

    def __init__(self, folder):
        with TemporaryDirectory(prefix="kindred-protos-") as work:
            Path(work, "google_rpc.proto").write_text(GOOGLE_RPC)
            out = Path(work, "all.binpb")
            wanted = [f"kindred/{name}.proto" for name in SERVICES] + ["google_rpc.proto"]
            if protoc.main(["protoc", f"-I{folder}", f"-I{work}", f"-I{resources.files('grpc_tools') / '_proto'}",
                            "--include_imports", f"--descriptor_set_out={out}", *wanted]):
                raise SystemExit(f"the protos in {folder} do not compile")
            files = descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file
        self._pool = descriptor_pool.DescriptorPool()
        for file in files:
            self._pool.AddSerializedFile(file.SerializeToString())

    def message(self, name):
        """The class of a message."""
        return message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))

    def method(self, name):
        """A method by the name that proofs sign, which is also its path: `kindred.session.v1.Session/Unlink`."""
        service, _, method = name.partition("/")
        return self._pool.FindServiceByName(service).FindMethodByName(method)

    def request(self, name, /, **fields):
        """A request of that method. Nested messages are dicts, enums are names."""
        return message_factory.GetMessageClass(self.method(name).input_type)(**fields)


def name_of(message, field):
    """The name of an enum's value: reasons and verdicts are told by name."""
    return message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number[getattr(message, field)].name


class Refused(Exception):
    """A status other than OK. `reason` is None if it did not come from Kindred: then nothing is known of what happened."""

    def __init__(self, method, error, protos):
        self.method, self.code = method, error.code().name
        self.reason = self.retry_after = self.tombstone = None
        self.metadata, self.text = {}, error.details()
        encoded = dict(error.trailing_metadata() or ()).get("grpc-status-details-bin")
        if encoded:
            self.read(encoded, protos)
        super().__init__(f"{method}: {self.reason or 'no reason of Kindred'} [{self.code}] {self.metadata} {self.text}")

    def read(self, encoded, protos):
        """Takes over what the details say. Unknown ones are passed over."""
        for detail in protos.message("google.rpc.Status").FromString(encoded).details:
            name = detail.type_url.removeprefix("type.googleapis.com/")
            if name == "google.rpc.ErrorInfo":
                info = protos.message(name).FromString(detail.value)
                if info.domain == "kindred":
                    self.reason, self.metadata = info.reason, dict(info.metadata)
            elif name == "google.rpc.RetryInfo":
                delay = protos.message(name).FromString(detail.value).retry_delay
                self.retry_after = delay.seconds + delay.nanos / 1e9
            elif name == "kindred.session.v1.Tombstone":
                self.tombstone = protos.message(name).FromString(detail.value)


class Unanswered(Exception):
    """A stream that fell silent, or ended, before it told what was due."""

    def __init__(self, method, text):
        self.method = method
        super().__init__(text)


class Stream:
    """What the other side tells, read by a thread, so that one can wait for the next message and no longer than one likes."""

    def __init__(self, method, call, protos):
        self._method, self._call, self._protos, self._told = method, call, protos, queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        try:
            for message in self._call:
                self._told.put(message)
            self._told.put(None)
        except grpc.RpcError as error:
            self._told.put(Refused(self._method, error, self._protos))

    def next(self, seconds=15):
        """The next message; None if the stream has ended well. Raises Refused if it has not, Unanswered if nobody speaks."""
        try:
            told = self._told.get(timeout=seconds)
        except queue.Empty:
            raise Unanswered(self._method, f"nothing was told for {seconds} s") from None
        if told is None or isinstance(told, Exception):
            self._told.put(told)  # the end stays the end, however often it is asked for
        if isinstance(told, Exception):
            raise told
        return told

    def nonce(self):
        """The nonce for the next proof, from the headers."""
        return dict(self._call.initial_metadata()).get("kindred-nonce-bin", b"")

    def close(self):
        """Nobody listens any more."""
        self._call.cancel()


class Cluster:
    """All nodes, as one role. Any of them answers any call; callers say which one they happen to be near."""

    def __init__(self, protos, nodes, tls, role="gateway"):
        self.protos, self.nodes = protos, nodes
        self._channels = [self._connect(node, Path(tls), role) for node in nodes]

    @staticmethod
    def _connect(node, tls, role):
        trust, certificate, key = (tls / name for name in ("ca.pem", f"{role}.pem", f"{role}.key"))
        credentials = grpc.ssl_channel_credentials(trust.read_bytes(), key.read_bytes(), certificate.read_bytes())
        # gRPC insists on a name in the node's certificate, where Kindred looks at its URI. Should the certificate not have the
        # name that is dialled, any name that it does have will serve.
        host, names = node.rpartition(":")[0], names_of_node(node, trust, certificate, key)
        other = [] if host in names else [("grpc.ssl_target_name_override", name) for name in names[:1]]
        return grpc.secure_channel(node, credentials, other)

    def _stub(self, name, node):
        method = self.protos.method(name)
        kind = f"{'stream' if method.client_streaming else 'unary'}_{'stream' if method.server_streaming else 'unary'}"
        return getattr(self._channels[node % len(self._channels)], kind)(
            f"/{name}", request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=message_factory.GetMessageClass(method.output_type).FromString)

    def send(self, name, request, node=0, patience=20):
        """One request, one reply, with the nonce that came along. The very same bytes are sent again for as long as no answer
        came or waiting helps: every request can be repeated, that is what its request id is for."""
        give_up = time.monotonic() + patience
        while True:
            try:
                reply, call = self._stub(name, node).with_call(request, timeout=10)
                return reply, dict(call.initial_metadata()).get("kindred-nonce-bin", b"")
            except grpc.RpcError as error:
                refused = Refused(name, error, self.protos)
            wait = refused.retry_after if refused.reason else 0.5
            if wait is None or time.monotonic() + wait > give_up:
                raise refused
            time.sleep(wait)

    def ask(self, name, /, node=0, **fields):
        """A call without a proof."""
        return self.send(name, self.protos.request(name, **fields), node)[0]

    def follow(self, name, request, node=0):
        """A call that is answered by a stream. `request` is an iterator where the caller streams too."""
        return Stream(name, self._stub(name, node)(request), self.protos)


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
