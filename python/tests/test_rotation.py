"""This test changes the nodes' key file, so it has its own cluster."""

from contextlib import ExitStack
from itertools import product
from pathlib import Path

from support import HTTP, Cluster, serve_ready, wait_for

from kindred_server import Backend, Kindred

PUBLIC_URL = "https://chat.example"
NEW_KEY = "n" * 32


def test_three_workers_refuse_no_request_while_they_are_replaced_by_some_with_a_new_key(tmp_path):
    with Cluster.start(tmp_path) as cluster, ExitStack() as stack:
        phone = cluster.register()

        def start(key):
            return stack.enter_context(serve_ready(Kindred(Backend(cluster.urls, key), public_url=PUBLIC_URL)))

        def accepts_new_key(node):
            return HTTP.post(f"{node}/v1/lock", headers={"authorization": f"Bearer {NEW_KEY}"}).status_code != 401

        workers = [start(cluster.key) for _ in range(3)]
        key_file = Path(cluster.description["tls"]).with_name("backend-keys")
        key_file.write_text(f"dev {cluster.key}\ndev {NEW_KEY}\n")
        wait_for(lambda: all(map(accepts_new_key, cluster.urls)))
        for index in range(3):
            nonces = [HTTP.get(url).headers["dpop-nonce"] for url in workers]
            workers[index] = start(NEW_KEY)
            for nonce, url in product(nonces, workers):
                assert HTTP.get(url, headers=phone.headers("GET", PUBLIC_URL, nonce)).status_code == 200
