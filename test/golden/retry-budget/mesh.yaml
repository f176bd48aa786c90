apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage, namespace: default, labels: { app: productpage, version: v1 } }
spec:
  hosts: [vm1]
  serviceAccount: productpage
  process: { user: page }
  services:
    - name: productpage
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews-v1, namespace: default, labels: { app: reviews, version: v1 } }
spec:
  hosts: [vm2]
  serviceAccount: reviews
  process: { user: reviews1 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews-v2, namespace: default, labels: { app: reviews, version: v2 } }
spec:
  hosts: [vm3]
  serviceAccount: reviews
  process: { user: reviews2 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews-v3, namespace: default, labels: { app: reviews, version: v3 } }
spec:
  hosts: [vm4]
  serviceAccount: reviews
  process: { user: reviews3 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
# A port's budget replaces the service's, and holds for the subsets that have none of their own.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: reviews, namespace: default }
spec:
  host: reviews
  trafficPolicy:
    retryBudget: { percent: 50 }
    portLevelSettings:
      - port: { number: 9080 }
        connectionPool: { http: { http2MaxRequests: 100 } }
        retryBudget: { percent: 12.5 }
  subsets:
    - name: v1
      labels: { version: v1 }
    - name: v2
      labels: { version: v2 }
      trafficPolicy:
        retryBudget: { percent: 0, minRetryConcurrency: 1 }
---
# No budget is written here: maxRetries means what it says.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: productpage, namespace: default }
spec:
  host: productpage
  trafficPolicy:
    connectionPool: { http: { maxRetries: 7 } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: reviews, namespace: default }
spec:
  hosts: [reviews]
  http:
    - match: [{ uri: { prefix: /one } }]
      route: [{ destination: { host: reviews, subset: v1 } }]
    - route: [{ destination: { host: reviews, subset: v2 } }]
