# A database on a machine without an agent.
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata:
  name: orders-db-1
spec:
  address: 10.0.4.21
  labels:
    app: orders-db
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: orders-db
spec:
  hosts: [orders-db.example.com]
  resolution: STATIC
  ports:
    - { number: 5432, name: postgres, protocol: TCP }
  workloadSelector:
    labels:
      app: orders-db
