{{- /* Renders nothing. Rejects values with which backups would be missing, or a restore or drill would do harm. */}}
{{- $backup := .Values.backup }}
{{- $restore := .Values.restore }}
{{- $enabled := toString $backup.enabled }}

{{- if not $backup.location }}
  {{- fail "backup.location is not set: give s3://BUCKET/PREFIX, or decline backups with backup.location=none. See docs/how-to/kubernetes.md#prepare-to-back-up" }}
{{- else if eq $backup.location "none" }}
  {{- if or (eq $enabled "true") $restore.enabled }}
    {{- fail "backups and restores need backup.location, but it is `none`" }}
  {{- end }}
{{- else if eq (hasPrefix "s3://" $backup.location) (not (empty $backup.existingClaim)) }}
  {{- fail "backup.location must be either s3://BUCKET/PREFIX, or a directory under /backups together with backup.existingClaim" }}
{{- end }}

{{- if and (include "kindred.archives" .) (eq $enabled "false") (lt (len .Values.regions) 2) }}
  {{- fail "backup.enabled is false, and no other region's release can save the backups: set backup.enabled=auto, or decline backups with backup.location=none" }}
{{- end }}

{{- if and .Values.oidc.enabled (include "kindred.oidcHasVolume" .) (include "kindred.archives" .) (not (include "kindred.savesBackups" .)) }}
  {{- fail "only this release can back up the volume of its OpenID Connect provider: set backup.enabled=true here, and to false in the other regions" }}
{{- end }}

{{- /* A claim that one machine holds would keep the pods of all other machines from starting. */}}
{{- if and (include "kindred.hasLocation" .) $backup.existingClaim }}
  {{- $name := $backup.existingClaim }}
  {{- if regexMatch (printf "^data-%s-[0-9]+$" (include "kindred.name" .)) $name }}
    {{- fail (printf "backup.existingClaim is %s, which holds a node's data: name a claim on other storage" $name) }}
  {{- end }}
  {{- $claim := include "kindred.lookup" (list . "v1" "PersistentVolumeClaim" $name) | fromJson }}
  {{- if not (or $backup.sharedClaim (has "ReadWriteMany" (dig "spec" "accessModes" list $claim))) }}
    {{- $cause := ternary "Helm cannot see that claim" "it lacks the access mode ReadWriteMany" (empty $claim) }}
    {{- fail (printf "every node mounts the claim %s to archive its log, but %s: use a bucket or a ReadWriteMany claim, or set backup.sharedClaim=true if all machines can write to this one at once" $name $cause) }}
  {{- end }}
{{- end }}

{{- if $restore.enabled }}
  {{- if and $restore.archive $restore.withoutArchive }}
    {{- fail "restore.archive names a log that restore.withoutArchive leaves out: set only one of them" }}
  {{- end }}
  {{- /* No pod would restore the shards of a mistyped node. */}}
  {{- range $restore.nodes }}
    {{- if not (hasKey (include "kindred.peers" $ | fromJson) (splitList "=" . | first)) }}
      {{- fail (printf "restore.nodes has %s, which is not a pod of this cluster" .) }}
    {{- end }}
  {{- end }}
  {{- /* A restore would fence the nodes that still have their data, at once or when the first pod loses its volume. */}}
  {{- if and .Release.IsInstall (include "kindred.lastClaim" .) }}
    {{- fail "restore.enabled is set, but the nodes' volume claims exist: install without it to use their data, which loses less, or delete them all to restore" }}
  {{- end }}
{{- end }}

{{- with include "kindred.liveNodes" . | fromJson }}
  {{- if ne (dig "metadata" "annotations" "kindred/drill" "" . | empty) (empty $restore.drill) }}
    {{- fail "restore.drill cannot change after the installation: give a drill a namespace of its own, and delete that afterwards" }}
  {{- end }}
{{- end }}

{{- if $restore.drill }}
  {{- $advice := "install with the first region's values, followed by profiles/drill.yaml" }}
  {{- if or (not $restore.enabled) (ne (int .Values.replicas) 1) $restore.nodes (not (include "kindred.isFirstRegion" .)) }}
    {{- fail (printf "a drill restores onto one node: %s" $advice) }}
  {{- end }}
  {{- if or .Values.gateway.enabled .Values.oidc.enabled .Values.probe.enabled (ne .Values.service.type "ClusterIP") }}
    {{- fail (printf "a drill must not take your users' requests, or log them out of your apps: %s" $advice) }}
  {{- end }}
{{- end }}
