# The mesh of `npm run local`: two clients connect to `hello`, and the policy allows one. Saved changes apply to the next request.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: hello
  labels: { app: hello }
spec:
  hosts: [host-1]
  serviceAccount: hello
  process: { user: hello }
  services:
    - name: hello
      ports: [{ port: 80, targetPort: 8080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: shop
spec:
  hosts: [host-1]
  serviceAccount: shop
  process: { user: shop }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: visitor
spec:
  hosts: [host-1]
  serviceAccount: visitor
  process: { user: visitor }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: hello-callers
spec:
  selector: { matchLabels: { app: hello } }
  rules:
    - from: [{ source: { principals: ["*/ns/default/sa/shop"] } }]
