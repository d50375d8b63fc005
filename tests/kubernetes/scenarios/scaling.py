"""Adding and removing replicas, and a shard that loses its quorum."""

import json
from pathlib import Path
from typing import Any

from harness.context import Allow, Context
from harness.deployment import Deployment
from harness.http import request
from harness.shell import require, wait_for

ACCOUNT_SHARD, DIRECTORY_SHARD = 100, 1
ZONE_LABEL = "topology.kubernetes.io/zone"
FIRST_THREE = ["kindred-0", "kindred-1", "kindred-2"]


def voters_by_shard(kindred: Deployment) -> dict[int, set[str]]:
    shards = json.loads(kindred.sh("ctl shard list --output json"))["shards"]
    return {it["shard"]: {member["node"] for member in it["members"] if member["votes"]} for it in shards}


def voters(kindred: Deployment, shard: int) -> set[str]:
    return voters_by_shard(kindred)[shard]


def check_zones(kindred: Deployment) -> dict[str, str]:
    """Every node knows its machine's zone. Returns the zones by pod."""
    machines = {it["metadata"]["name"]: it["metadata"]["labels"] for it in kindred.get("nodes")["items"]}
    wanted = {name: machines[pod["spec"]["nodeName"]][ZONE_LABEL] for name, pod in kindred.pods().items()}
    nodes = json.loads(kindred.sh("ctl node list --output json"))["nodes"]
    known = {node["name"]: node["zone"] for node in nodes if node["name"] in wanted}
    require(known == wanted, f"the nodes report the zones {known}, but run in {wanted}")
    return wanted


def move(kindred: Deployment, shard: int, *ordinals: int) -> None:
    names = [f"kindred-{ordinal}" for ordinal in ordinals]
    kindred.sh(f"ctl shard move {shard} --to {','.join(names)}")
    wait_for(f"shard {shard} to move", lambda: voters(kindred, shard) == set(names))


def endpoints(kindred: Deployment) -> list[str]:
    slices = kindred.get("endpointslices --selector kubernetes.io/service-name=kindred")["items"]
    return sorted(it["targetRef"]["name"] for slice in slices for it in slice["endpoints"] if it["conditions"]["ready"])


def scale(context: Context) -> None:
    """3 to 5 to 3 replicas with no failed call; unsafe ways to scale down are refused"""
    kindred = context.chart()
    before = kindred.pod_ids()
    with context.load(kindred):
        kindred.follow("scale-up")
        kindred.await_healthy(5)
        # The pods that will be removed now hold a quorum.
        move(kindred, ACCOUNT_SHARD, 2, 3, 4)
        kindred.refuses("kube scale statefulset kindred --replicas 3", "not decommissioned")
        kindred.follow("scale-down")
        kindred.await_healthy(3)
        kindred.sh(f"ctl shard move {ACCOUNT_SHARD} --auto")
        kindred.refuses("upgrade --set replicas=2", "Nothing was changed")
        kindred.await_healthy(3)
    require(kindred.pod_ids() == before, "scaling restarted one of the first three pods")


def zones(context: Context) -> None:
    """Five pods without topology labels learn their zones, and no zone holds a shard's majority"""
    kindred = context.chart()
    kindred.follow("scale-up")
    kindred.await_healthy(5)
    require(all(ZONE_LABEL not in pod["metadata"]["labels"] for pod in kindred.pods().values()), "pods have the label")
    zone_of = check_zones(kindred)

    def survives_any_zone(pods: set[str]) -> bool:
        return all(2 * sum(zone_of.get(pod) == zone for pod in pods) < len(pods) for zone in zone_of.values())

    wait_for("the voters to spread", lambda: all(map(survives_any_zone, voters_by_shard(kindred).values())), 240)
    kindred.follow("scale-down")
    kindred.await_healthy(3)


def decommission(context: Context) -> None:
    """Decommissioned pods that keep running leave the Service, and fail no call"""
    kindred = context.chart()
    kindred.follow("scale-up")
    # kindred-3 is removed from the shard at once, so it does not see kindred-4 hand the leadership over.
    move(kindred, ACCOUNT_SHARD, 1, 2, 4)
    kindred.sh(f"ctl shard transfer-leader {ACCOUNT_SHARD} --to kindred-4")
    with context.load(kindred):
        kindred.sh("ctl node scale --prefix kindred --replicas 3 --timeout 2m && sleep 15")
        wait_for("the pods to leave the Service", lambda: endpoints(kindred) == FIRST_THREE)
        kindred.follow("scale-down")
        kindred.await_healthy(3)
    kindred.sh(f"ctl shard move {ACCOUNT_SHARD} --auto")


def failed_local_validations(history: Path) -> list[dict[str, Any]]:
    """Those without a verdict, unless a replica answered that had not yet applied the session's link."""
    events = [json.loads(line) for line in history.read_text().splitlines()]
    calls = {it["id"]: it for it in events if it["kind"] == "call" and it.get("level") == "local"}
    links = [it for it in events if it.get("op") in ("register", "approve", "watch_linked") and "session" in it]
    linked_at = {it["session"]: it["set_version"] for it in links if "set_version" in it}

    def lacks_link(reply: dict[str, Any]) -> bool:
        version = linked_at.get(calls[reply["id"]]["session"], 0)
        return "log_index" in reply and bool(reply.get("set_version", 0) < version)

    return [it for it in events if it.get("verdict") == "UNDETERMINED" and it["id"] in calls and not lacks_link(it)]


def shard_without_quorum(context: Context) -> None:
    """One shard without a quorum does not empty the Service, and scaling down is refused meanwhile"""
    kindred = context.chart()
    kindred.follow("scale-up")
    move(kindred, DIRECTORY_SHARD, 0, 1, 2)
    move(kindred, ACCOUNT_SHARD, 2, 3, 4)
    with context.load(kindred, Allow.FAILED_CALLS) as load:
        kindred.stop_pods("kindred-3", "kindred-4")
        pods = [kindred.pods()[name]["status"]["podIP"] for name in FIRST_THREE]
        wait_for("the quorum's loss", lambda: all(request(f"http://{ip}:7402/readyz")[0] == 503 for ip in pods))
        # Long enough for the readiness probes to fail several times.
        kindred.sh("sleep 15")
        require(endpoints(kindred) == FIRST_THREE, f"the Service has the endpoints {endpoints(kindred)}")
        status, body = request(f"http://kindred.{kindred.namespace}:7403/.well-known/jwks.json")
        require(status == 200 and bool(json.loads(body)["keys"]), f"the JWKS request got {status} {body!r}")
        kindred.refuses("ctl status", "quorum")
        kindred.refuses("ctl node scale --prefix kindred --replicas 3 --timeout 30s", "quorum")
        kindred.allow_scheduling()
        kindred.await_healthy(5)
    counts = {it["op"]: it for it in load.outcome["rounds"][0]["operations"]}
    require(counts["validate"]["undetermined"] > 0, "no linearizable validation was answered with UNDETERMINED")
    (history,) = context.directory.glob("load-*.jsonl")
    failed = failed_local_validations(history)
    require(not failed, f"local validation failed: {failed[:3]}")
    kindred.sh(f"ctl shard move {DIRECTORY_SHARD} --auto && ctl shard move {ACCOUNT_SHARD} --auto")
    kindred.follow("scale-down")
    kindred.await_healthy(3)
