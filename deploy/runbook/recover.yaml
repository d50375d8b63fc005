# Runs `kindred recover` on the volume of the pod SURVIVOR, which must be stopped.
# docs/how-to/disaster-recovery.md explains when to use this and how to fill in the placeholders.
apiVersion: v1
kind: Pod
metadata:
  name: kindred-recover
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: kindred
      image: IMAGE
      # Dry run: only reports the surviving state. Add the two commented-out arguments to recover.
      args: ["recover", "--config", "/etc/kindred/kindred.toml"]  # , "--accept-loss", "CLUSTER"
      env:
        - name: KINDRED_NODE__NAME
          value: SURVIVOR
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: ["ALL"]
      volumeMounts:
        - name: data
          mountPath: /var/lib/kindred
        - name: config
          mountPath: /etc/kindred/kindred.toml
          subPath: kindred.toml
          readOnly: true
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-SURVIVOR
    - name: config
      configMap:
        name: CONFIG
