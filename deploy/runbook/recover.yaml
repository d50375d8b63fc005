# Runs `kindred recover` on the volume of the pod SURVIVOR, which must be stopped.
# The script `recover` beside this file fills in the placeholders, and adds the other surviving volumes.
# See docs/how-to/kubernetes.md#recover-from-a-surviving-pod.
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
    fsGroupChangePolicy: OnRootMismatch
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
        # The configuration is invalid without these settings, but a recovery opens no connection and reads no key.
        - name: KINDRED_NODE__ADDRESS
          value: SURVIVOR:7401
        - name: KINDRED_TLS__CERTIFICATE
          value: /unused
        - name: KINDRED_TLS__KEY
          value: /unused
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
