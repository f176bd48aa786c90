# The bookstore's workloads: their hosts, processes, identities and services. The mesh needs no other
# input. The programs are unmodified, and call each other by plain names (http://reviews:9080).
#
#   visitor -> productpage -> details
#                          -> reviews (v1, v2, v3) -> ratings      (v1 does not call ratings)
#   visitor -> echo (plain TCP)
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: productpage
  labels: { app: productpage, version: v1 }
spec:
  hosts: [web]
  serviceAccount: productpage # its identity: spiffe://TRUST_DOMAIN/ns/default/sa/productpage
  process: { uid: 62001 } # every process of this user on host web; { user: NAME } also works
  services:
    - name: productpage # clients reach it at http://productpage:9080
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: details
  labels: { app: details, version: v1 }
spec:
  hosts: [stock]
  serviceAccount: details
  process: { uid: 62002 }
  services:
    - name: details
      ports: [{ port: 9080, protocol: HTTP }]
---
# Runs on two hosts, so that one can fail. It shares each host with another program, so it listens
# on a different port. Clients still use the service's port.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: ratings
  labels: { app: ratings, version: v1 }
spec:
  hosts: [stock, south]
  serviceAccount: ratings
  process: { uid: 62003 }
  services:
    - name: ratings
      ports: [{ port: 9080, targetPort: 9081, protocol: HTTP }]
---
# Three versions of one service. A DestinationRule's subsets select them by label.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews-v1
  labels: { app: reviews, version: v1 }
spec:
  hosts: [north]
  serviceAccount: reviews
  process: { uid: 62004 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews-v2
  labels: { app: reviews, version: v2 }
spec:
  hosts: [south]
  serviceAccount: reviews
  process: { uid: 62005 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews-v3
  labels: { app: reviews, version: v3 }
spec:
  hosts: [east]
  serviceAccount: reviews
  process: { uid: 62006 }
  services:
    - name: reviews
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: echo
  labels: { app: echo, version: v1 }
spec:
  hosts: [north]
  serviceAccount: echo
  process: { uid: 62007 }
  services:
    - name: echo
      ports: [{ port: 9000, protocol: TCP }]
---
# A client only, with no service. The demo's load generator runs as this user.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: visitor
  labels: { app: visitor }
spec:
  hosts: [east]
  serviceAccount: visitor
  process: { uid: 62008 }
