# The Gateway API form of gateway.yaml. Host edge-1 accepts external clients on port 80.
# It sends 90 % of the requests for shop.example.com to the service web, and 10 % to web-next.
# Grant the service account first: `meshctl host grant add edge-1 istio-system/edge`.
# Needs: service web:80, service web-next:80
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: edge
  namespace: istio-system
  labels:
    istio: ingressgateway
spec:
  hosts: [edge-1]
  serviceAccount: edge
  process:
    agent: true
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: public
spec:
  gatewayClassName: ironmesh
  listeners:
    - name: http
      port: 80
      protocol: HTTP
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: shop
spec:
  parentRefs:
    - name: public
  hostnames: ["shop.example.com"]
  rules:
    - backendRefs:
        - name: web
          port: 80
          weight: 9
        - name: web-next
          port: 80
          weight: 1
