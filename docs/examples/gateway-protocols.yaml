# Gateway API routes for gRPC, TCP, TLS and UDP. Every client that reaches the gateway can use these ports.
# Needs: gateway-api.yaml, service orders:50051/GRPC, service postgres:5432/TCP, service payments:8443/TCP, service syslog:514/UDP
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: ironmesh
spec:
  controllerName: ironmesh.dev/gateway-controller
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: edge
spec:
  gatewayClassName: ironmesh
  listeners:
    - { name: grpc, port: 50051, protocol: HTTP }
    - { name: postgres, port: 5432, protocol: TCP }
    - { name: tls, port: 8443, protocol: TLS, tls: { mode: Passthrough } }
    - { name: syslog, port: 514, protocol: UDP }
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata:
  name: orders
spec:
  parentRefs:
    - name: edge
      sectionName: grpc
  rules:
    - matches:
        - method:
            service: shop.Orders
      backendRefs:
        - name: orders
          port: 50051
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata:
  name: postgres
spec:
  parentRefs:
    - name: edge
      sectionName: postgres
  rules:
    - backendRefs:
        - name: postgres
          port: 5432
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata:
  name: payments
spec:
  parentRefs:
    - name: edge
      sectionName: tls
  hostnames: [pay.example.com]
  rules:
    - backendRefs:
        - name: payments
          port: 8443
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: UDPRoute
metadata:
  name: syslog
spec:
  parentRefs:
    - name: edge
      sectionName: syslog
  rules:
    - backendRefs:
        - name: syslog
          port: 514
