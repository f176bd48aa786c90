# Compresses the responses of the gateway edge, except those of the account pages.
# Needs: gateway.yaml
apiVersion: ironmesh.dev/v1
kind: Compression
metadata:
  name: edge
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  to:
    - operation:
        notPaths: ["/account/*"]
