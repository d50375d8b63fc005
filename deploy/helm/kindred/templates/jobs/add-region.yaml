{{- $pending := include "kindred.pendingRegions" . | splitList "," }}
{{- $timeout := printf "--timeout=%s" .Values.tools.timeout }}
{{- range $index, $region := include "kindred.regions" . | fromJsonArray }}
{{- if has $region $pending }}
---
# An addition cannot be undone, so it comes last. This release's pods become ready without it. The Job is kept, because
# its success tells later upgrades that the region exists.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kindred.metadata" (list $ "kindred-add-region" (printf "-add-region-%d" $index)) | nindent 2 }}
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-weight: {{ quote $index }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # Without --wait, the command is refused until a pod has restarted with the region's key. The retries span 150 s.
  backoffLimit: 4
  template:
    metadata:
      labels: {{- include "kindred.labels" (list $ "kindred-add-region") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "kindred.operatorPod" (list $ (list "ctl" "region" "add" $region $timeout)) | nindent 6 }}
{{- end }}
{{- end }}
