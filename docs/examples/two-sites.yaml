# Two sites behind a firewall or NAT. Hosts reach the other site through its gateway, gate-south or gate-north, on port 15443.
# Grant the service account to both gateways first: `meshctl host grant add gate-south istio-system/east-west`.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: gate-south
  namespace: istio-system
  labels:
    istio: eastwestgateway
    topology.istio.io/network: south
spec:
  hosts: [gate-south]
  serviceAccount: east-west
  process:
    agent: true
  publicAddress: 203.0.113.10
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: gate-north
  namespace: istio-system
  labels:
    istio: eastwestgateway
    topology.istio.io/network: north
spec:
  hosts: [gate-north]
  serviceAccount: east-west
  process:
    agent: true
  publicAddress: 198.51.100.10
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: cross-network-gateway
  namespace: istio-system
spec:
  selector:
    istio: eastwestgateway
  servers:
    - port:
        number: 15443
        name: tls
        protocol: TLS
      tls:
        mode: AUTO_PASSTHROUGH
      hosts: ["*.local"]
---
# A host belongs to the network that any of its Workloads names in this label.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: reviews
  labels:
    topology.istio.io/network: north
spec:
  hosts: [app-north]
  serviceAccount: reviews
  process:
    user: reviews
  services:
    - name: reviews
      ports:
        - port: 9080
          protocol: HTTP
