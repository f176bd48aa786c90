# Checks each request to `productpage` with an existing envoyproxy/ratelimit.
# A mesh has one MeshConfig, so add the provider to yours if you have one.
# Needs: workloads.yaml
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ratelimit }
spec:
  hosts: [ratelimit.example.com]
  resolution: DNS
  ports: [{ number: 8081, name: grpc, protocol: GRPC }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - name: ratelimit
      envoyRateLimit: { service: ratelimit.example.com, port: 8081, timeout: 100ms, failOpen: true }
---
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: productpage-external }
spec:
  selector: { matchLabels: { app: productpage } }
  external:
    provider: { name: ratelimit }
    domain: bookstore
    responseHeaders: true
    descriptors:
      - entries: [{ key: remote_address, address: true }]
      - to: [{ operation: { paths: ["/api/*"] } }]
        entries: [{ key: generic_key, value: api }, { key: user, header: x-user }]
