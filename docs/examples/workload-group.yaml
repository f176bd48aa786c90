# Every host that joins with the service account `default/reviews` serves reviews.example.com once its readiness probe passes:
#   meshctl host token create --host vm-7 --service-account default/reviews
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata:
  name: reviews-vms
spec:
  metadata:
    labels: { app: reviews, version: v1 }
  template:
    serviceAccount: reviews
    ports: { http: 8080 }
  probe:
    periodSeconds: 5
    httpGet: { path: /healthz, port: 8080 }
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: reviews
spec:
  hosts: [reviews.example.com]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  workloadSelector: { labels: { app: reviews } }
