"""Programs written against each release's package and backend API still run."""

from compatibility import backend_api_0_3_0, package_0_3_0
from support import Cluster, run, wait_for

Deliveries = list[tuple[bytes, dict[str, str]]]


def test_a_program_for_the_package_of_0_3_0_runs(cluster: Cluster, deliveries: Deliveries) -> None:
    phone = cluster.register()
    cluster.link(phone)
    run(package_0_3_0.run(cluster.urls, cluster.key, phone.account, phone.headers))
    run(package_0_3_0.receive_webhook(*wait_for(lambda: deliveries)[-1], cluster.description["webhook"]["secret"]))


def test_a_program_for_the_backend_api_of_0_3_0_runs(cluster: Cluster, deliveries: Deliveries) -> None:
    phone = cluster.register()
    cluster.link(phone)
    backend_api_0_3_0.run(cluster.urls[-1], cluster.key, phone.account)
    backend_api_0_3_0.receive_webhook(*wait_for(lambda: deliveries)[-1], cluster.description["webhook"]["secret"])
