# The objects in this file are cluster-scoped, and cover every Kindred StatefulSet. See
# docs/how-to/kubernetes.md#use-kustomize.
#
# Refuses to remove pods that may not have been decommissioned.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kindred-scale-guard
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
  matchConditions:
    # A Scale object has no labels, but its status has the selector as text.
    - name: kindred-nodes
      expression: >-
        request.kind.kind == 'Scale'
        ? 'app.kubernetes.io/name=kindred' in dyn(oldObject).?status.?selector.orValue('').split(',')
        : dyn(oldObject).spec.selector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'kindred'
  variables:
    - name: before
      expression: dyn(oldObject).?spec.?replicas.orValue(0)
    - name: after
      expression: dyn(object).?spec.?replicas.orValue(0)
    - name: oldApproval
      expression: dyn(oldObject).metadata.?annotations[?'kindred/scale-approval'].orValue('')
    - name: approval
      expression: dyn(object).metadata.?annotations[?'kindred/scale-approval'].orValue('')
  validations:
    # An approval counts only in the request that sets it, so an old one cannot allow a later removal.
    - expression: >-
        variables.after >= variables.before || variables.after == 0
        || (variables.approval != '' && variables.approval != variables.oldApproval)
      message: >-
        removing Kindred pods that are not decommissioned can cost a shard its quorum. Use `helm upgrade --set
        replicas=N`, or run `kindred ctl node scale` and then change replicas and the annotation kindred/scale-approval
        in one request. See docs/how-to/kubernetes.md#scale
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kindred-scale-guard
spec:
  policyName: kindred-scale-guard
  validationActions: [Deny]
---
# Holds a rolling update while a pod is unready. The StatefulSet controller itself waits only for higher ordinals.
# Do not delete these two objects to create them again: see the chart's update-guard.yaml.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kindred-update-guard
spec:
  failurePolicy: Ignore
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: kindred}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [DELETE]
        resources: [pods]
  matchConditions:
    # The controller has one of these identities, depending on how its manager is run. Unlike kubectl, the garbage
    # collector and the namespace controller, it names no propagation policy.
    - name: statefulset-controller
      expression: >-
        (request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
        || 'system:masters' in request.userInfo.groups)
        && !has(request.options.propagationPolicy)
  variables:
    - name: isOwned
      expression: oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)
    - name: isReady
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && oldObject.status.phase == 'Running'
        && oldObject.status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
    - name: isScaledAway
      expression: int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
    - name: ready
      expression: params.status.?readyReplicas.orValue(0)
  validations:
    - expression: >-
        !variables.isOwned || !variables.isReady || variables.isScaledAway
        || (variables.ready >= params.spec.replicas && variables.ready >= params.status.replicas)
      message: >-
        the rolling update waits until every Kindred pod is ready, because stopping a second one can cost a shard its
        quorum. If an unready pod needs this update, delete that pod. See docs/how-to/kubernetes.md#upgrade
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kindred-update-guard
spec:
  policyName: kindred-update-guard
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: {app.kubernetes.io/name: kindred}
    parameterNotFoundAction: Allow
