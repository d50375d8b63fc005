{{- /*
With podManagementPolicy Parallel, the StatefulSet controller waits only for pods with a higher ordinal, and it ignores
the disruption budget. OrderedReady cannot start a quorum, and maxUnavailable is behind a feature gate.

The controller retries a refused deletion, and writes the StatefulSet's status in between. That status lags by one
attempt, so each step of a healthy update is also refused once.

Helm keeps both objects. Once the last binding with this paramKind is gone, the API server stops watching StatefulSets
until it restarts, so a later installation would be unguarded (kubernetes/kubernetes#130887).
*/}}
{{- if .Values.scaleGuard.enabled }}
{{- $name := printf "%s.%s.update-guard" (include "kindred.name" .) .Release.Namespace }}
# Holds a rolling update while a pod is unready.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "kindred.labels" (list . "kindred") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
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
    {{- with $regions := include "kindred.prefixes" . | fromJson | values | sortAlpha }}
    # The policy runs once for each StatefulSet. With another region's, it cannot see whether this one is scaling down.
    - expression: >-
        variables.isOwned || !variables.isReady || !(params.metadata.name in {{ toJson $regions }})
        || variables.ready >= params.spec.replicas
      messageExpression: >-
        'a pod of ' + params.metadata.name + ' is not ready, and stopping a second one can cost a shard its quorum. To
        go on anyway, delete this pod. See docs/how-to/kubernetes.md#run-in-several-regions'
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "kindred.labels" (list . "kindred") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef:
    namespace: {{ quote .Release.Namespace }}
    selector:
      matchLabels: {app.kubernetes.io/name: kindred}
    parameterNotFoundAction: Allow
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote .Release.Namespace }}
    objectSelector:
      matchLabels: {{- include "kindred.selector" (list . "kindred") | nindent 8 }}
{{- end }}
