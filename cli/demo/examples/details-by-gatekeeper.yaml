# External authorization (ext_authz): the agent checks each request for details with the gatekeeper,
# a program on host north. While the gatekeeper is unavailable, the agent denies all requests.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: gatekeeper
spec:
  hosts: [north]
  serviceAccount: echo
  process: { uid: 62009 }
  services:
    - name: gatekeeper
      ports: [{ port: 9082, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata:
  name: mesh
  namespace: istio-system
spec:
  extensionProviders:
    - name: gatekeeper
      envoyExtAuthzHttp:
        service: gatekeeper.default.mesh
        port: 9082
        timeout: 1s
        includeRequestHeadersInCheck: [x-key]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: details-by-gatekeeper
spec:
  selector:
    matchLabels:
      app: details
  action: CUSTOM
  provider:
    name: gatekeeper
  rules:
    - {}
