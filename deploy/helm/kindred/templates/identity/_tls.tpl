{{- define "kindred.identityDomain" -}}
{{ .Values.tls.identityDomain | default (printf "%s.%s.svc" (include "kindred.sharedName" .) .Release.Namespace) }}
{{- end }}

{{/* The identities of each role, as JSON. */}}
{{- define "kindred.roles" -}}
{{- $roles := dict -}}
{{- range $role, $suffixes := dict "node" (list "") "gateway" (list "-gateway") "operator" (list "-operator" "-backup") "probe" (list "-probe") -}}
  {{- $identities := list (printf "%s.%s" $role (include "kindred.identityDomain" $)) -}}
  {{- if eq $.Values.tls.source "csiDriverSpiffe" -}}
    {{- $identities = list -}}
    {{- $prefix := printf "spiffe://%s/ns/%s/sa" $.Values.tls.csiDriverSpiffe.trustDomain $.Release.Namespace -}}
    {{- range $region := include "kindred.regions" $ | fromJsonArray -}}
      {{- $name := get (include "kindred.prefixes" $ | fromJson) $region | default (include "kindred.name" $) -}}
      {{- range $suffixes }}{{ $identities = append $identities (printf "%s/%s%s" $prefix $name .) }}{{ end -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $roles $role (get $.Values.tls.roles $role | default $identities) -}}
{{- end -}}
{{- toJson $roles -}}
{{- end }}

{{/* The roles whose certificates the chart issues or requests, as JSON. */}}
{{- define "kindred.issuedRoles" -}}
{{ list "node" "gateway" "operator" (ternary "probe" "" .Values.probe.enabled) | compact | toJson }}
{{- end }}

{{/*
Takes the root and a role, and returns the certificate's DNS names as JSON. The first is its identity. A node's also
has the Services' names, for clients that verify the host name.
*/}}
{{- define "kindred.dnsNames" -}}
{{- $ := first . -}}
{{- $names := list (printf "%s.%s" (index . 1) (include "kindred.identityDomain" $)) -}}
{{- if eq (index . 1) "node" -}}
  {{- range $.Values.backend.enabled | ternary (list "" "-backend") (list "") -}}
    {{- $name := print (include "kindred.name" $) . -}}
    {{- $host := printf "%s.%s" $name $.Release.Namespace -}}
    {{- $names = concat $names (list $name $host (print $host ".svc") (print $host ".svc." $.Values.clusterDomain)) -}}
  {{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end }}

{{- define "kindred.hasPerPodCertificates" -}}
{{ if and (eq .Values.tls.source "secrets") .Values.tls.secrets.perPod }}true{{ end }}
{{- end }}

{{- define "kindred.trustFile" -}}
/etc/kindred/{{ if .Values.tls.trustConfigMap }}trust{{ else }}tls{{ end }}/ca.crt
{{- end }}

{{/* Takes the root and a role. */}}
{{- define "kindred.tlsSecret" -}}
{{- $ := first . -}}
{{- $role := index . 1 -}}
{{- if eq $.Values.tls.source "secrets" -}}
  {{- get $.Values.tls.secrets $role | required (printf "tls.source is `secrets`, so set tls.secrets.%s to a Secret's name" $role) -}}
{{- else -}}
  {{- include "kindred.name" $ }}-{{ $role }}-tls
{{- end -}}
{{- end }}

{{/* Takes the root and a role. */}}
{{- define "kindred.tlsVolumes" -}}
{{- $ := first . -}}
- name: tls
{{- if eq $.Values.tls.source "csiDriverSpiffe" }}
  csi:
    driver: spiffe.csi.cert-manager.io
    readOnly: true
    volumeAttributes:
      spiffe.csi.cert-manager.io/fs-group: "65532"
{{- else }}
  secret:
    secretName: {{ include "kindred.tlsSecret" . | quote }}
    defaultMode: 0400
{{- end }}
{{- with $.Values.tls.trustConfigMap }}
- name: trust
  configMap:
    name: {{ quote . }}
{{- end }}
{{- end }}

{{/* Without subPath, so that renewed certificates appear without a restart. */}}
{{- define "kindred.tlsMounts" -}}
- name: tls
  mountPath: /etc/kindred/tls
  readOnly: true
{{- include "kindred.trustMount" . }}
{{- end }}

{{- define "kindred.trustMount" -}}
{{- if .Values.tls.trustConfigMap }}
- name: trust
  mountPath: /etc/kindred/trust
  readOnly: true
{{- end }}
{{- end }}

{{/* From a Secret with every pod's certificate, a node gets only its own files. Renewing them needs a restart. */}}
{{- define "kindred.nodeTlsMounts" -}}
{{- if include "kindred.hasPerPodCertificates" . -}}
- {name: tls, mountPath: /etc/kindred/tls/ca.crt, subPath: ca.pem, readOnly: true}
- {name: tls, mountPath: /etc/kindred/tls/tls.crt, subPathExpr: $(KINDRED_NODE__NAME).pem, readOnly: true}
- {name: tls, mountPath: /etc/kindred/tls/tls.key, subPathExpr: $(KINDRED_NODE__NAME).key, readOnly: true}
{{- include "kindred.trustMount" . }}
{{- else -}}
{{ include "kindred.tlsMounts" . }}
{{- end -}}
{{- end }}
