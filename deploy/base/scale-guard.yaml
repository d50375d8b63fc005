# Refuses to remove pods that may not have been decommissioned. These two objects are cluster-scoped, and cover every
# Kindred StatefulSet. See docs/how-to/kubernetes.md#use-kustomize.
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
