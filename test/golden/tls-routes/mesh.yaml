apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage, namespace: default, labels: { app: productpage, version: v1 } }
spec:
  hosts: [vm1]
  serviceAccount: productpage
  process: { user: page }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault-v1, namespace: default, labels: { app: vault, version: v1 } }
spec:
  hosts: [vm1]
  serviceAccount: vault
  process: { user: vault1 }
  services:
    - name: vault
      ports:
        [
          { port: 8200, protocol: TLS },
          { port: 8300, name: https-ui },
          { port: 8400, protocol: TCP },
        ]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault-v2, namespace: default, labels: { app: vault, version: v2 } }
spec:
  hosts: [vm2]
  serviceAccount: vault
  process: { user: vault2 }
  services:
    - name: vault
      ports:
        [
          { port: 8200, protocol: TLS },
          { port: 8300, name: https-ui },
          { port: 8400, protocol: TCP },
        ]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: vault, namespace: default }
spec:
  host: vault
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: vault, namespace: default }
spec:
  hosts: [vault, "*.vault.example"]
  tls:
    - match:
        - { port: 8200, sniHosts: [vault, Vault.default.mesh] }
        - { port: 8200, sniHosts: ["*.eu.vault.example"], sourceLabels: { app: productpage } }
      route:
        - { destination: { host: vault, subset: v1 }, weight: 90 }
        - { destination: { host: vault, subset: v2 }, weight: 10 }
    - match: [{ sniHosts: [vault.other.example], destinationSubnets: [240.240.0.0/16] }]
      route: [{ destination: { host: vault, subset: v3 } }]
  tcp:
    - route: [{ destination: { host: vault, subset: v2 } }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: vault, namespace: default }
spec:
  selector: { matchLabels: { app: vault } }
  rules:
    - when: [{ key: connection.sni, values: [Vault, "*.vault.example"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: page, namespace: default }
spec:
  hosts: [productpage.example]
  tls:
    - match: [{ sniHosts: [productpage.example] }]
      route: [{ destination: { host: vault, port: { number: 8200 } } }]
