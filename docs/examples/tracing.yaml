# Agents send spans by gRPC to the service `otel-collector` of the namespace `observability`.
# Apps must forward the trace headers, or each call starts its own trace.
# A mesh has one MeshConfig, so merge this one into yours if you have one.
# Needs: workloads.yaml, service otel-collector.observability:4317/GRPC
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - name: otel
      opentelemetry: { service: otel-collector.observability.mesh, port: 4317 }
---
# The whole mesh starts a trace for 1 request in 100.
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec:
  tracing:
    - providers: [{ name: otel }]
      randomSamplingPercentage: 1
---
# The spans of `reviews` also name the tenant.
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: reviews, namespace: default }
spec:
  selector: { matchLabels: { app: reviews } }
  tracing:
    - customTags:
        tenant: { header: { name: x-tenant, defaultValue: none } }
