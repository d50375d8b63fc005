# A three-node, single-region cluster. An overlay must supply the namespace, image, storage class and the secrets
# kindred-keys and kindred-tls. See docs/how-to/kubernetes.md#use-kustomize.
#
# Add the component shared-certificate or own-key. Without either, every pod can read all of kindred-tls. own-key is
# not the default because it needs subPath mounts, which would stop certificate reloads in existing overlays.
# The names and the selector are those of a Helm release called `kindred`, so that Helm can adopt the pods and volumes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/name: kindred
      app.kubernetes.io/part-of: kindred
    includeSelectors: true
resources:
  - statefulset.yaml
  - services.yaml
  - budget.yaml
  - scale-guard.yaml
configMapGenerator:
  - name: kindred
    files:
      - kindred.toml
