apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage, namespace: default, labels: { app: productpage, version: v1 } }
spec:
  hosts: [vm1]
  serviceAccount: productpage
  process: { user: page }
  services:
    - name: productpage
      ports: [{ port: 9080, protocol: HTTP }]
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: { name: auth, namespace: istio-system }
spec:
  phase: AUTHZ
  url: registry.example.com/auth:1
  sha256: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
  pluginName: basic
  pluginConfig: { realm: shop, exempt: [/healthz] }
  vmConfig: { env: [{ name: MODE, value: strict }] }
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: { name: script, namespace: default }
spec:
  targetRefs: [{ kind: Service, name: productpage }]
  lua: { inlineCode: function envoy_on_request() end, failStrategy: FAIL_OPEN }
