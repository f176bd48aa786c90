# A Wasm module from an OCI registry. Replace its URL.
# Needs: workloads.yaml
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata:
  name: tenant-check
spec:
  selector:
    matchLabels:
      app: reviews
  url: oci://registry.example.com/plugins/tenant-check:1.2.0
  phase: AUTHZ
  pluginConfig:
    header: x-tenant
