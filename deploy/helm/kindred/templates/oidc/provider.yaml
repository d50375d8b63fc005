{{- $oidc := .Values.oidc }}
{{- if $oidc.enabled }}
{{- $name := printf "%s-oidc" (include "kindred.name" .) }}
{{- $metadata := include "kindred.metadata" (list . "kindred-oidc" "-oidc") }}
{{- $config := include "kindred.oidcConfig" . }}
{{- $replicas := $oidc.replicas | int }}
{{- $hasVolume := not (empty (include "kindred.oidcHasVolume" .)) }}
{{- $restores := not (empty (include "kindred.restoresProvider" .)) }}
{{- $storage := ternary .Values.backup dict $restores }}
{{- if and $hasVolume (gt $replicas 1) }}
  {{- fail "several providers must share a database, so set oidc.database=postgres" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata: {{- $metadata | nindent 2 }}
data:
  config.json: | {{- $config | nindent 4 }}
{{- if $hasVolume }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- $metadata | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $oidc.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $oidc.storage.size | quote }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  strategy:
    type: {{ ternary "Recreate" "RollingUpdate" $hasVolume }}
  selector:
    matchLabels: {{- include "kindred.selector" (list . "kindred-oidc") | nindent 6 }}
  template:
    metadata:
      {{- $labels := include "kindred.labels" (list . "kindred-oidc") | fromYaml }}
      {{- if $hasVolume }}{{ $_ := set $labels "kindred/oidc-volume" (include "kindred.name" .) }}{{ end }}
      labels: {{- merge $labels (dict "kindred/backend" "true") ($storage.podLabels | default dict) | toYaml | nindent 8 }}
      {{- $annotations := dict "checksum/config" (sha256sum $config) }}
      annotations: {{- merge $annotations ($storage.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- /* The cloud role of backups trusts their service account. */}}
      {{- include "kindred.pod" (list . (ternary "-backup" "-oidc" $restores) $oidc) | nindent 6 }}
      {{- if $hasVolume }}
      # A running backup keeps the volume on its machine.
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    kindred/oidc-volume: {{ include "kindred.name" . | quote }}
      {{- end }}
      {{- if $restores }}
      {{- $file := include "kindred.oidcStateFile" . }}
      {{- $extract := list "extract" (print "--cluster=" (include "kindred.restoredCluster" .)) (print "--out=" $file) }}
      {{- with .Values.restore.name }}{{ $extract = append $extract (print "--name=" .) }}{{ end }}
      {{- $mount := include "kindred.oidcStateMount" . | fromYaml }}
      # They fill only a database that no provider has used.
      initContainers:
        - {{ include "kindred.backupContainer" (list . $extract (list $mount)) | indent 10 | trim }}
        - name: restore
          {{- include "kindred.oidcContainer" (list . "restore" (print "--from=" $file) "--if-exists") | nindent 10 }}
      {{- end }}
      containers:
        - name: provider
          {{- include "kindred.oidcContainer" (list . "serve") | nindent 10 }}
          ports:
            - name: http
              containerPort: 7500
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 1
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- if not $hasVolume }}
          {{- include "kindred.preStop" . | nindent 10 }}
          {{- end }}
      volumes:
        {{- include "kindred.oidcVolumes" . | nindent 8 }}
        {{- if $restores }}
        - {name: oidc-state, emptyDir: {}}
        {{- include "kindred.backupKeyVolume" . | indent 8 }}
        {{- include "kindred.storageVolumes" . | indent 8 }}
        {{- include "kindred.items" .Values.backup.extraVolumes | indent 8 }}
        {{- else }}
        {{- include "kindred.caVolume" . | indent 8 }}
        {{- end }}
{{- end }}
