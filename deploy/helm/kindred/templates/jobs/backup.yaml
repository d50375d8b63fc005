{{- with .Values.backup }}
{{- if .enabled }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "kindred.metadata" (list $ "kindred-backup" "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int .deadlineSeconds }}
      template:
        metadata:
          {{- $labels := include "kindred.labels" (list $ "kindred-backup") | fromYaml }}
          labels: {{- merge $labels (.podLabels | default dict) | toYaml | nindent 12 }}
          {{- with .podAnnotations }}
          annotations: {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          restartPolicy: Never
          {{- include "kindred.pod" (list $ "-backup" $.Values.tools) | nindent 10 }}
          {{- /* The image has no shell, so the two commands run in order as two containers. */}}
          {{- range $list, $command := dict "initContainers" "save" "containers" "verify" }}
          {{ $list }}:
            - name: {{ $command }}
              {{- include "kindred.container" (list $ $.Values.backup.resources) | nindent 14 }}
              args:
                - ctl
                - backup
                - {{ $command }}
                - {{ quote $.Values.backup.location }}
                - --backup-key=/etc/kindred/backup/key
                {{- if eq $command "save" }}
                - --keep={{ int $.Values.backup.keep }}
                {{- if $.Values.backup.perShard }}
                - --per-shard
                {{- /* Each shard is then read from the pod that holds its snapshot. */}}
                {{- $name := include "kindred.name" $ }}
                {{- range until (int $.Values.replicas) }}
                - --address={{ $name }}-{{ . }}.{{ $name }}-nodes:7400
                {{- end }}
                {{- end }}
                {{- end }}
              env:
                {{- include "kindred.clientEnv" $ | nindent 16 }}
                {{- include "kindred.caEnv" $ | indent 16 }}
                {{- include "kindred.env" $.Values.backup.env | indent 16 }}
              {{- include "kindred.envFrom" $.Values.backup.credentialsSecret | nindent 14 }}
              volumeMounts:
                {{- include "kindred.tlsMounts" $ | nindent 16 }}
                {{- include "kindred.backupMounts" $ | nindent 16 }}
                {{- include "kindred.items" $.Values.backup.extraVolumeMounts | indent 16 }}
          {{- end }}
          volumes:
            {{- include "kindred.tlsVolumes" (list $ "operator") | nindent 12 }}
            {{- include "kindred.backupVolumes" $ | nindent 12 }}
            {{- include "kindred.items" .extraVolumes | indent 12 }}
{{- end }}
{{- end }}
