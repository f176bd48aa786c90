# Open Policy Agent authorizes every request to reviews, in addition to the mesh's policies.
# It runs on host-1 with its Envoy plugin (`opa_envoy`, gRPC on port 9191). While it is down, requests get 403.
# A mesh has one MeshConfig, so merge this one into yours if you have one.
# Needs: workloads.yaml
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: opa
spec:
  hosts: [host-1]
  serviceAccount: opa
  process: { user: opa }
  services:
    - name: opa
      ports: [{ port: 9191, protocol: GRPC }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata:
  name: mesh
  namespace: istio-system
spec:
  extensionProviders:
    - name: opa
      envoyExtAuthzGrpc:
        service: opa.default.mesh
        port: 9191
        timeout: 1s
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews-by-opa
spec:
  selector:
    matchLabels:
      app: reviews
  action: CUSTOM
  provider:
    name: opa
  rules:
    - {} # every request; `to` and `from` would select some
