"""Pods that restart, move or lose their volume."""

from harness.context import Allow, Context
from harness.deployment import is_ready
from harness.shell import require, wait_for


def rolling_restart(context: Context) -> None:
    """A rolling restart, with no failed connection"""
    kindred = context.chart()
    before = kindred.pod_ids()
    with context.load(kindred):
        kindred.follow("restart")
        kindred.await_healthy()
    require(not before & kindred.pod_ids(), "a pod did not restart")
    context.result.ready_seconds = kindred.ready_seconds()


def update_with_a_pod_down(context: Context) -> None:
    """A rolling update stops no second pod, and continues when the first is back"""
    kindred = context.chart()
    with context.load(kindred):
        # The controller itself would wait for a higher ordinal.
        kindred.stop_pods("kindred-0")
        wait_for("the pod to count as down", lambda: kindred.get("statefulset kindred")["status"]["readyReplicas"] == 2)
        others = {kindred.pods()[name]["metadata"]["uid"] for name in ("kindred-1", "kindred-2")}
        kindred.sh("kube rollout restart statefulset kindred && sleep 20")
        ready = {pod["metadata"]["uid"] for pod in kindred.pods().values() if is_ready(pod)}
        require(ready == others, "the update stopped a second pod")
        kindred.allow_scheduling()
        kindred.sh("kube rollout status statefulset kindred --timeout 5m")
        kindred.await_healthy()
    require(not others & kindred.pod_ids(), "a pod did not restart")


def grow_volumes(context: Context) -> None:
    """The claims and their template grow, without a restart"""
    kindred = context.chart()
    before = kindred.pod_ids()
    # Nothing resizes these volumes, but they are already larger than the request.
    kindred.sh("kubectl patch storageclass local --patch 'allowVolumeExpansion: true'")
    kindred.follow("grow-volumes", SIZE="30Gi")
    kindred.await_healthy()
    claims = [kindred.get(f"persistentvolumeclaim data-{pod}") for pod in kindred.pods()]
    claims += kindred.get("statefulset kindred")["spec"]["volumeClaimTemplates"]
    sizes = {claim["spec"]["resources"]["requests"]["storage"] for claim in claims}
    require(sizes == {"30Gi"}, f"the claims and their template request {sizes}")
    require(kindred.pod_ids() == before, "growing the volumes restarted a pod")


def lost_volume(context: Context) -> None:
    """A pod is lost with its volume, and rejoins"""
    kindred = context.chart()
    # The first pod is the one that formed the cluster, so it is the one that might form a second.
    claim = "persistentvolumeclaim data-kindred-0"
    before = kindred.get(claim)["spec"]["volumeName"]
    with context.load(kindred):
        kindred.follow("replace-volume", POD="kindred-0")
        kindred.await_healthy()
    require(kindred.get(claim)["spec"]["volumeName"] != before, "the pod still has its old volume")


def all_pods_deleted(context: Context) -> None:
    """All pods are deleted at once, and come back at new addresses"""
    kindred = context.chart()
    with context.load(kindred, Allow.OUTAGE):
        kindred.delete_pods(*kindred.pods())
        kindred.await_healthy()
    context.result.ready_seconds = kindred.ready_seconds()


def drain(context: Context) -> None:
    """A machine is drained, with no failed connection"""
    kindred = context.chart()
    before = kindred.pods()["kindred-0"]["spec"]["nodeName"]
    with context.load(kindred):
        kindred.follow("drain")
        kindred.await_healthy()
    require(kindred.pods()["kindred-0"]["spec"]["nodeName"] != before, f"kindred-0 is still on {before}")
