{{- if eq .Values.tls.source "certManager" }}
{{- $_ := required "tls.source is `certManager`, so set tls.certManager.issuerRef.name" .Values.tls.certManager.issuerRef.name }}
{{- range $role := include "kindred.issuedRoles" . | fromJsonArray }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "kindred.metadata" (list $ "kindred" (printf "-%s" $role)) | nindent 2 }}
spec:
  secretName: {{ include "kindred.tlsSecret" (list $ $role) }}
  issuerRef: {{- toYaml $.Values.tls.certManager.issuerRef | nindent 4 }}
  duration: {{ quote $.Values.tls.certManager.duration }}
  dnsNames: {{ include "kindred.dnsNames" (list $ $role) }}
  usages: [digital signature, client auth{{ if eq $role "node" }}, server auth{{ end }}]
  privateKey:
    algorithm: ECDSA
    size: 256
    encoding: PKCS8
    rotationPolicy: Always
{{- end }}
{{- end }}
