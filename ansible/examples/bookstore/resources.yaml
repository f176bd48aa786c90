# Each Workload gives the processes of one user an identity, and lists their services.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: productpage
  labels: { app: productpage }
spec:
  hosts: [store-1]
  serviceAccount: productpage
  process: { user: productpage }
  services:
    - name: productpage
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: details
  labels: { app: details }
spec:
  hosts: [store-2]
  serviceAccount: details
  process: { user: details }
  services:
    - name: details
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews-v1
  labels: { app: reviews, version: v1 }
spec:
  hosts: [store-2]
  serviceAccount: reviews
  process: { user: reviews-v1 }
  services:
    - name: reviews
      ports: [{ port: 9080, targetPort: 9081, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews-v2
  labels: { app: reviews, version: v2 }
spec:
  hosts: [store-3]
  serviceAccount: reviews
  process: { user: reviews-v2 }
  services:
    - name: reviews
      ports: [{ port: 9080, targetPort: 9081, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: ratings
  labels: { app: ratings }
spec:
  hosts: [store-3]
  serviceAccount: ratings
  process: { user: ratings }
  services:
    - name: ratings
      ports: [{ port: 9080, protocol: HTTP }]
---
# Only productpage may read reviews.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews-readers
spec:
  selector:
    matchLabels: { app: reviews }
  action: ALLOW
  rules:
    - from:
        - source: { principals: [mesh.local/ns/default/sa/productpage] }
      to:
        - operation: { methods: [GET] }
