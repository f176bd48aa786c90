# An ingress gateway: host edge-1 accepts external clients on port 80, and routes shop.example.com to the service web.
# Grant the service account first: `meshctl host grant add edge-1 istio-system/edge`.
# Needs: service web:80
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
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: public
spec:
  selector:
    istio: ingressgateway
  servers:
    - port:
        number: 80
        name: http
        protocol: HTTP
      hosts: ["shop.example.com"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: shop
spec:
  hosts: ["shop.example.com"]
  gateways: [public]
  http:
    - route:
        - destination:
            host: web
