{{/* Takes the root, the arguments of `ctl backup`, and further mounts. A container that has the location and its key. */}}
{{- define "kindred.backupContainer" -}}
{{- $ := first . -}}
{{- $command := first (index . 1) -}}
name: {{ $command }}
{{ include "kindred.container" (list $ $.Values.backup.resources) }}
args: {{ concat (list "ctl" "backup" $command $.Values.backup.location "--backup-key=/etc/kindred/backup/key") (rest (index . 1)) | toJson }}
{{- $variables := include "kindred.env" (include "kindred.storageEnv" $ | fromJson) }}
{{- if eq $command "save" }}{{ $variables = print (include "kindred.clientEnv" $) $variables }}{{ end }}
{{- with $variables }}
env: {{- trim . | nindent 2 }}
{{- end }}
{{ include "kindred.envFrom" (list $.Values.backup.credentialsSecret) }}
volumeMounts:
  {{- if eq $command "save" }}
  {{- include "kindred.tlsMounts" $ | nindent 2 }}
  {{- end }}
  {{- include "kindred.backupKeyMount" $ | indent 2 }}
  {{- include "kindred.storageMounts" $ | indent 2 }}
  {{- include "kindred.items" (concat (index . 2) ($.Values.backup.extraVolumeMounts | default list)) | indent 2 }}
{{- end }}

{{/* How long the scheduled pod has to begin its backup. */}}
{{- define "kindred.fallbackSeconds" }}300{{ end }}

{{/*
Takes the root and the kind of run. The template of a pod that saves and verifies a backup. The images have no shell, so
each command is a container.

  scheduled  includes the state of the OpenID Connect provider, if there is one, and prunes.
  first      only has to start the log archive, also on a new claim. It retries in place.
  fallback   saves the cluster if the scheduled pod does not start, for lack of the provider's image, Secret or volume.
*/}}
{{- define "kindred.backupPod" -}}
{{- $ := first . -}}
{{- $kind := index . 1 -}}
{{- $isScheduled := eq $kind "scheduled" -}}
{{- $name := include "kindred.name" $ -}}
{{- $backup := $.Values.backup -}}
{{- $hasProvider := and $isScheduled $.Values.oidc.enabled -}}
{{- $sharesVolume := and $hasProvider (include "kindred.oidcHasVolume" $) -}}

{{- /* A directory is always on a claim, without which no pod starts. So it is never the path of a missing volume. */ -}}
{{- $save := list "save" (ternary "--new-directory" "--move-archive" (eq $kind "first")) -}}
{{- $mounts := list -}}
{{- if $isScheduled }}{{ $save = append $save (printf "--keep=%d" (int $backup.keep)) }}{{ end -}}
{{- if eq $kind "fallback" }}{{ $save = append $save (printf "--fallback-after=%ss" (include "kindred.fallbackSeconds" $)) }}{{ end -}}
{{- if $backup.perShard }}{{ $save = append $save "--per-shard" }}{{ end -}}
{{- if $hasProvider -}}
  {{- $save = append $save (print "--attach=" (include "kindred.oidcStateFile" $)) -}}
  {{- $mounts = list (include "kindred.oidcStateMount" $ | fromYaml) -}}
{{- end -}}
{{- /* A per-shard backup reads each shard from the pod that holds its snapshot. */ -}}
{{- range until (int $.Values.replicas) -}}
  {{- $save = append $save (printf "--address=%s-%d.%s-nodes:7400" $name . $name) -}}
{{- end -}}

metadata:
  {{- $labels := include "kindred.labels" (list $ "kindred-backup") | fromYaml }}
  {{- if $sharesVolume }}{{ $_ := set $labels "kindred/oidc-volume" $name }}{{ end }}
  labels: {{- merge $labels ($backup.podLabels | default dict) | toYaml | nindent 4 }}
  {{- with $backup.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: {{ ternary "OnFailure" "Never" (eq $kind "first") }}
  {{- include "kindred.pod" (list $ "-backup" (ternary $.Values.tools $.Values.oidc (empty $sharesVolume))) | nindent 2 }}
  {{- if $sharesVolume }}
  # SQLite's volume and its locks work only on the provider's machine. This pod matches the selector itself, so without
  # a provider, Kubernetes schedules it anywhere.
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              kindred/oidc-volume: {{ quote $name }}
  {{- end }}
  {{- if eq $kind "fallback" }}
  containers:
    - {{ include "kindred.backupContainer" (list $ $save $mounts) | indent 6 | trim }}
  {{- else }}
  initContainers:
    {{- if $hasProvider }}
    # If this writes no file, `save` still saves the cluster, and then fails.
    - name: save-provider
      {{- include "kindred.oidcContainer" (list $ "backup" (print "--out=" (include "kindred.oidcStateFile" $)) "--best-effort") | nindent 6 }}
    {{- end }}
    - {{ include "kindred.backupContainer" (list $ $save $mounts) | indent 6 | trim }}
  containers:
    - {{ include "kindred.backupContainer" (list $ (list "verify") list) | indent 6 | trim }}
  {{- end }}
  volumes:
    {{- include "kindred.tlsVolumes" (list $ "operator") | nindent 4 }}
    {{- include "kindred.backupKeyVolume" $ | indent 4 }}
    {{- include "kindred.storageVolumes" $ | indent 4 }}
    {{- include "kindred.items" $backup.extraVolumes | indent 4 }}
    {{- if $hasProvider }}
    {{- include "kindred.oidcVolumes" $ | nindent 4 }}
    - {name: oidc-state, emptyDir: {}}
    {{- end }}
{{- end }}
