{{- with .Values.networkPolicy }}
{{- if .enabled }}
# Limits incoming connections only. Outgoing ones depend on your DNS, identity provider, storage and collector.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "kindred.metadata" (list $ "kindred" "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "kindred.selector" (list $ "kindred") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7400}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: {{ include "kindred.name" $ }}
        - podSelector:
            matchLabels:
              kindred/client: "true"
        {{- with .clientsFrom }}{{ toYaml . | nindent 8 }}{{ end }}
    - ports: [{port: 7401}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kindred
        {{- with .nodesFrom }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- with .metricsFrom }}
    - ports: [{port: 7402}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- if $.Values.backend.enabled }}
    - ports: [{port: 7404}]
      from:
        - podSelector:
            matchLabels:
              kindred/backend: "true"
        {{- with .backendsFrom }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- end }}
    # Public keys and status lists.
    - ports: [{port: 7403}]
{{- if $.Values.gateway.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "kindred.metadata" (list $ "kindred-gateway" "-gateway") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "kindred.selector" (list $ "kindred-gateway") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7480}]
    {{- with .metricsFrom }}
    - ports: [{port: 7481}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
