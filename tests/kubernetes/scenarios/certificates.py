"""Rotating the chart's certificates and its CA."""

import base64
import socket
import ssl
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.context import Context
from harness.deployment import Deployment
from harness.shell import require, wait_for

# The kubelets of this cluster update Secrets every 10 to 15 s, and Kindred reloads them every 5 s.
SECRET_SECONDS = "25"


def secret(kindred: Deployment, name: str) -> dict[str, bytes]:
    return {file: base64.b64decode(data) for file, data in kindred.get(f"secret {name}")["data"].items()}


@contextmanager
def mounted_gateway_secret(kindred: Deployment) -> Iterator[None]:
    """Keeps the load's certificate current, by swapping a link as the kubelet does for a pod."""
    link, done = kindred.work / "mounted", threading.Event()

    def update() -> None:
        directory = Path(tempfile.mkdtemp(dir=kindred.work))
        for file, content in secret(kindred, "kindred-gateway-tls").items():
            (directory / file).write_bytes(content)
        (directory / "link").symlink_to(directory)
        (directory / "link").replace(link)

    def keep_updating() -> None:
        while not done.wait(5):
            update()

    update()
    kindred.tls, thread = link, threading.Thread(target=keep_updating)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def handshake(address: str, ca: bytes, certificate: Path) -> bytes | None:
    """The node's certificate, or None if either side rejects the other."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cadata=ca.decode())
    tls.load_cert_chain(certificate / "tls.crt", certificate / "tls.key")
    tls.set_alpn_protocols(["h2"])
    try:
        with socket.create_connection((address, 7400), timeout=5) as raw:
            with tls.wrap_socket(raw, server_hostname="kindred") as stream:
                served = stream.getpeercert(binary_form=True)
                # In TLS 1.3, a client learns that it was rejected only when it reads.
                stream.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                return served if stream.recv(1) else None
    except (ssl.SSLError, ConnectionError):
        return None


def addresses(kindred: Deployment) -> list[str]:
    return [pod["status"]["podIP"] for pod in kindred.pods().values()]


def await_new_certificate(kindred: Deployment, old: dict[str, bytes]) -> None:
    new, pods = secret(kindred, "kindred-node-tls"), addresses(kindred)
    require(new["tls.key"] != old["tls.key"], "the nodes' key did not change")
    wanted = ssl.PEM_cert_to_DER_cert(new["tls.crt"].decode())
    wait_for("the new certificate", lambda: all(handshake(ip, new["ca.crt"], kindred.tls) == wanted for ip in pods))


def rotate_certificates(context: Context) -> None:
    """New certificates are served without a restart or a failed connection"""
    kindred = context.chart()
    before, old = kindred.pod_ids(), secret(kindred, "kindred-node-tls")
    with mounted_gateway_secret(kindred), context.load(kindred):
        kindred.follow("rotate-certificates")
        await_new_certificate(kindred, old)
        kindred.await_healthy()
    require(kindred.pod_ids() == before, "the rotation restarted a pod")


def rotate_ca(context: Context) -> None:
    """The CA is replaced without a failed connection, and its certificates are then rejected"""
    kindred = context.chart()
    old, pods = secret(kindred, "kindred-node-tls"), addresses(kindred)
    with mounted_gateway_secret(kindred), context.load(kindred):
        old_client = kindred.tls.resolve()
        require(handshake(pods[0], old["ca.crt"], old_client) is not None, "the gateway's certificate is rejected")
        kindred.follow("rotate-ca", SECRET_SECONDS=SECRET_SECONDS)
        await_new_certificate(kindred, old)
        ca = secret(kindred, "kindred-node-tls")["ca.crt"]
        wait_for("the old CA to be rejected", lambda: not any(handshake(ip, ca, old_client) for ip in pods))
        # Open connections between nodes would hide a certificate that does not work.
        kindred.delete_pods("kindred-1")
        kindred.await_healthy()
