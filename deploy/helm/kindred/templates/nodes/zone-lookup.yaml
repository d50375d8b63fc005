{{- if include "kindred.looksUpZone" . }}
{{- $name := printf "%s.%s.zone-lookup" (include "kindred.name" .) .Release.Namespace }}
# Lets a node read its machine's zone label, which pods do not get before Kubernetes 1.35.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "kindred.labels" (list . "kindred") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "kindred.labels" (list . "kindred") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "kindred.name" . }}
    namespace: {{ quote .Release.Namespace }}
{{- end }}
