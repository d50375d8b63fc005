# Endpoint for gateways and operators. Any node can serve any call.
apiVersion: v1
kind: Service
metadata:
  name: kindred
spec:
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
metadata:
  name: kindred-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - name: node
      port: 7401
      targetPort: node
