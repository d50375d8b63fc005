{{- if .Values.oidc.enabled }}
{{- $metadata := include "kindred.metadata" (list . "kindred-oidc" "-oidc") }}
{{- $selector := include "kindred.selector" (list . "kindred-oidc") }}
{{- $ingress := .Values.oidc.ingress }}
{{- $issuer := urlParse .Values.oidc.issuer }}
apiVersion: v1
kind: Service
metadata: {{- $metadata | nindent 2 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: http, port: 7500, targetPort: http}
{{- if $ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {{- $ingress.annotations | default dict | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - host: {{ quote $issuer.hostname }}
      http:
        paths:
          - path: {{ $issuer.path | default "/" | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "kindred.name" . }}-oidc
                port: {name: http}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7500}]
{{- end }}
{{- end }}
