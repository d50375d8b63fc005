# Evict at most one pod at a time, so that every shard keeps a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kindred
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kindred
