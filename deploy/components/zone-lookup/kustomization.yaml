# Lets each node read its machine's zone label, which pods do not get before Kubernetes 1.35. The role and its binding
# are cluster-scoped. If several namespaces use this component, give the binding another name in each overlay.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - rbac.yaml
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: kindred
      spec:
        template:
          spec:
            serviceAccountName: kindred
            automountServiceAccountToken: true
            containers:
              - name: kindred
                env:
                  - name: KINDRED_KUBERNETES_NODE
                    valueFrom:
                      fieldRef:
                        fieldPath: spec.nodeName
