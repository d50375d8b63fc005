{{- if include "kindred.savesBackups" . }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "kindred.metadata" (list . "kindred-backup" "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      {{- if .Values.oidc.enabled }}
      # Without the provider's state, each retry would save the cluster again.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: save, operator: In, values: [2]}
      {{- end }}
      activeDeadlineSeconds: {{ int .Values.backup.deadlineSeconds }}
      template: {{- include "kindred.backupPod" (list . "scheduled") | nindent 8 }}
{{- if .Values.oidc.enabled }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "kindred.metadata" (list . "kindred-backup" "-fallback") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ add .Values.backup.deadlineSeconds (include "kindred.fallbackSeconds" .) }}
      template: {{- include "kindred.backupPod" (list . "fallback") | nindent 8 }}
{{- end }}
{{- $pod := include "kindred.backupPod" (list . "first") | fromYaml | toYaml }}
---
# The first backup starts the log archive. A Job's pod cannot change, so another location or image makes another Job.
# It is not a hook, which would keep Helm waiting for a cluster whose other regions are not installed yet.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kindred.metadata" (list . "kindred-backup" (print "-first-backup-" (sha256sum $pod | trunc 8))) | nindent 2 }}
spec:
  # The cluster, the key or the bucket may take long to arrive.
  backoffLimit: 1000
  template: {{- $pod | nindent 4 }}
{{- end }}
