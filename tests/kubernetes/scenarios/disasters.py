"""Losing a majority of the volumes, or all of them."""

from typing import Any

from harness.context import Allow, Context
from harness.deployment import Deployment, is_ready
from harness.shell import require, wait_for
from harness.storage import seaweedfs

from scenarios.scaling import ACCOUNT_SHARD, DIRECTORY_SHARD, move, voters_by_shard


def check_empty_pods_wait(kindred: Deployment, names: list[str]) -> None:
    """Pods that come back without their volumes form no second cluster, and block no drain."""

    def has_started(pod: Any) -> bool:
        return any(container.get("started") for container in pod["status"].get("containerStatuses", []))

    wait_for("the empty pods to start", lambda: sum(map(has_started, kindred.pods().values())) == len(names) + 1)
    kindred.sh("sleep 10")
    pods = kindred.pods()
    require(not any(is_ready(pods[name]) for name in names), "an empty pod became ready without a quorum")
    machine = pods[names[0]]["spec"]["nodeName"]
    kindred.sh(f"kubectl drain {machine} --pod-selector app.kubernetes.io/name=kindred --timeout 1m")
    kindred.allow_scheduling()


def recover(context: Context, kindred: Deployment, survivor: str, replicas: int, also: str | None = None) -> None:
    """Destroys every volume but those of `survivor` and `also`, and recovers by the runbook."""
    with context.load(kindred, Allow.OUTAGE) as load:
        load.send("checkpoint")
        load.send("pause")
        lost_pods = [pod for pod in kindred.pods() if pod not in (survivor, also)]
        kindred.stop_pods(*lost_pods, lose_volumes=True)
        load.send("resume")
        kindred.allow_scheduling()
        # Two survivors can be a majority of the metadata shard, and then admit the empty pods.
        if not also:
            check_empty_pods_wait(kindred, lost_pods)
        kindred.follow("recover", SURVIVOR=survivor, FLAGS=f"--also data-{also}" if also else "")
        kindred.await_healthy(replicas)
    lost = load.outcome["recovery"]["late_sessions_lost"]
    require(lost == 0, f"the survivor had every write, but the recovery lost {lost} sessions")


def lost_majority(context: Context) -> None:
    """Two of three volumes are lost, and the runbook recovers the cluster"""
    recover(context, context.chart(), "kindred-1", replicas=3)


def lost_majority_of_five(context: Context) -> None:
    """Three of five volumes are lost, and the runbook recovers from two that each lack a shard"""
    # A cluster of its own, which has had no recovery and is not scaled down afterwards.
    context.is_usable = False
    kindred = context.chart()
    context.is_usable = False
    kindred.follow("scale-up")
    kindred.await_healthy(5)
    move(kindred, DIRECTORY_SHARD, 0, 1, 2)
    move(kindred, ACCOUNT_SHARD, 2, 3, 4)
    kindred.await_healthy(5)
    shards = voters_by_shard(kindred).values()
    pairs = [(f"kindred-{low}", f"kindred-{high}") for low in (0, 1) for high in (3, 4)]
    complete = [pair for pair in pairs if all(voters.intersection(pair) for voters in shards)]
    require(bool(complete), f"no pair of pods has every shard: {shards}")
    also, survivor = min(complete, key=lambda pair: sum(len(voters.intersection(pair)) for voters in shards))
    recover(context, kindred, survivor, replicas=5, also=also)


def backup_and_restore(context: Context) -> None:
    """The CronJob backs up to S3, the namespace is deleted, and the same devices work after a restore"""
    back_up_and_restore(context, context.chart())


def per_shard_restore(context: Context) -> None:
    """The CronJob saves per shard, and two of three pods restore the backup"""
    # A cluster of its own, which has had no restore, and whose values no later scenario inherits.
    context.is_usable = False
    kindred = context.chart()
    context.is_usable = False
    kindred.sh("upgrade --set 'backup.perShard=true,restore.nodes={kindred-0,kindred-1}'")
    output = back_up_and_restore(context, kindred)
    require("kindred-0 is now part of the cluster" in output, f"the restore was not divided:\n{output}")


def restore_with_gateways(context: Context) -> None:
    """The public gateways keep running through a restore, and repeat a sign-out that the backup lacks"""
    context.is_usable = False
    kindred = context.chart()
    context.is_usable = False
    kindred.sh("upgrade --set gateway.enabled=true,gateway.openRegistration=true")
    client = f"--address {kindred.address} --tls {kindred.tls} --keys $WORK"
    for account in ("kept", "stolen"):
        kindred.sh(f"kindred phone {client}/{account}.json register {account}")
    # No load runs, because it has a gateway of its own, which would also repeat the sign-out.
    with seaweedfs(context.directory / "seaweedfs.log") as storage:
        back_up(kindred, storage)
        kindred.sh("ctl account stolen sign-out-primary")
        kindred.follow("prepare-restore")
        kindred.follow("restore", **storage)
        kindred.await_healthy()
    wait_for("the sign-out", lambda: "SIGNED_OUT" in kindred.attempt(f"kindred token {client}/stolen.json").stderr)
    kindred.sh(f"kindred token {client}/kept.json")
    logs = kindred.sh("kube logs --selector app.kubernetes.io/name=kindred-gateway --tail -1")
    require("replaying revocations" in logs, f"no gateway replayed a sign-out:\n{logs}")


def back_up(kindred: Deployment, storage: dict[str, str]) -> None:
    # Only the guide's own run of the CronJob may save: a later backup would have the writes that must be lost.
    kindred.sh("upgrade --set 'backup.schedule=0 0 29 2 *'")
    kindred.follow("backup", **storage)


def back_up_and_restore(context: Context, kindred: Deployment) -> str:
    """Follows the guide under load. Returns the output of its restore."""
    with seaweedfs(context.directory / "seaweedfs.log") as storage, context.load(kindred, Allow.OUTAGE) as load:
        load.send("checkpoint")
        back_up(kindred, storage)
        load.send("pause")
        kindred.sh('kubectl delete namespace "$NAMESPACE" --timeout 3m')
        load.send("resume")
        output = kindred.follow("restore", **storage)
        kindred.await_healthy()
    require(load.outcome["recovery"]["late_sessions_lost"] > 0, "the backup lacked nothing, so no replay was tested")
    return output
