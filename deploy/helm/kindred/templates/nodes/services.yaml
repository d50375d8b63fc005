# Endpoint for gateways and operators. Any node can serve any call.
apiVersion: v1
kind: Service
metadata:
  {{- include "kindred.metadata" (list . "kindred" "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "kindred.selector" (list . "kindred") | nindent 4 }}
  ports:
    - name: gateway
      port: 7400
      targetPort: gateway
    - name: web
      port: 7403
      targetPort: web
      appProtocol: http
---
# Headless service that gives each node a DNS name. Nodes must reach each other before they can become ready.
apiVersion: v1
kind: Service
metadata: {{- include "kindred.metadata" (list . "kindred" "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kindred.selector" (list . "kindred") | nindent 4 }}
  ports:
    - name: node
      port: 7401
      targetPort: node
{{- if .Values.backend.enabled }}
---
# Apart from the first Service, whose type may expose it outside the cluster.
apiVersion: v1
kind: Service
metadata: {{- include "kindred.metadata" (list . "kindred" "-backend") | nindent 2 }}
spec:
  type: ClusterIP
  selector: {{- include "kindred.selector" (list . "kindred") | nindent 4 }}
  ports:
    - name: backend
      port: 7404
      targetPort: backend
{{- end }}
