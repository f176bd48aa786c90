# The gateway keeps idle connections longer than its load balancer does, and ends silent requests.
# Needs: gateway.yaml
apiVersion: ironmesh.dev/v1
kind: ListenerPolicy
metadata:
  name: edge
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  idleTimeout: 75s
  streamIdleTimeout: 5m
  maxRequestHeadersSize: 32Ki
