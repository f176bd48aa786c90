# Two appliances without an agent. Three hosts request /healthz from each, every 2 s.
# All clients skip an appliance while two of these hosts see it fail.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: reports }
spec:
  hosts: [reports.example.com]
  ports: [{ number: 80, name: http, protocol: HTTP, targetPort: 8080 }]
  resolution: STATIC
  endpoints: [{ address: 192.0.2.11 }, { address: 192.0.2.12 }]
---
apiVersion: ironmesh.dev/v1
kind: HealthCheck
metadata: { name: reports }
spec:
  serviceEntry: reports
  probe:
    httpGet: { port: 80, path: /healthz }
    periodSeconds: 2
