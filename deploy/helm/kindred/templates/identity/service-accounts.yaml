{{- /* One per role, because SPIFFE issuers derive the identity from it. Backups have their own for cloud credentials. */}}
{{- $suffixes := list "" "-gateway" "-operator" "-backup" }}
{{- if .Values.probe.enabled }}{{ $suffixes = append $suffixes "-probe" }}{{ end }}
{{- range $suffixes }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kindred.metadata" (list $ "kindred" .) | nindent 2 }}
  {{- if and (eq . "") (include "kindred.looksUpZone" $) }}
    kindred/zone-lookup: "true"
  {{- end }}
  {{- $usesBackups := or (eq . "-backup") (and (eq . "") (include "kindred.nodesUseLocation" $)) }}
  {{- if and $usesBackups $.Values.backup.serviceAccountAnnotations }}
  annotations: {{- toYaml $.Values.backup.serviceAccountAnnotations | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if eq .Values.tls.source "csiDriverSpiffe" }}
---
# csi-driver-spiffe requests each certificate as the pod's service account.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "kindred.metadata" (list . "kindred" "-certificates") | nindent 2 }}
rules:
  - apiGroups: [cert-manager.io]
    resources: [certificaterequests]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "kindred.metadata" (list . "kindred" "-certificates") | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "kindred.name" . }}-certificates
subjects:
  {{- range $suffixes }}
  - kind: ServiceAccount
    name: {{ include "kindred.name" $ }}{{ . }}
    namespace: {{ quote $.Release.Namespace }}
  {{- end }}
{{- end }}
