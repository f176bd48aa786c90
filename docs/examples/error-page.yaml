# The ingress gateway's 502, 503 and 504 get a page: HTML for browsers, and JSON for clients that prefer it.
# Needs: gateway.yaml
apiVersion: ironmesh.dev/v1
kind: ErrorPage
metadata:
  name: edge
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  pages:
    - body: |
        <!doctype html>
        <title>Unavailable</title>
        <h1>We will be back soon</h1>
    - contentType: application/json
      body: '{"error": "unavailable"}'
