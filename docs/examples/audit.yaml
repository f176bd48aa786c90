# Exports all audit records to a file, to syslog over TLS and to an OpenTelemetry Collector.
# A mesh has one MeshConfig, so add `audit` to yours if you have one.
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  audit:
    sinks:
      - name: local # audit-local.jsonl in the log directory of each agent and server
        file: {}
      - name: siem
        syslog:
          address: tls://siem.example.com:6514
          tls: { mode: MUTUAL } # add caBundle for a private CA
      - name: otel
        otlp: { url: "https://otel.example.com:4318/v1/logs" }
---
# Records every request that can change data, in all namespaces.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: audit-writes, namespace: istio-system }
spec:
  action: AUDIT
  rules:
    - to: [{ operation: { notMethods: [GET, HEAD, OPTIONS] } }]
