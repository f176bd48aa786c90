# Apps connect to http://api.example.com, and the agent originates TLS and verifies the certificate. Policies, retries and metrics apply.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: api-example }
spec:
  hosts: [api.example.com]
  resolution: DNS
  ports:
    - { number: 80, name: http, protocol: HTTP, targetPort: 443 }
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: api-example }
spec:
  host: api.example.com
  trafficPolicy:
    tls: { mode: SIMPLE }
