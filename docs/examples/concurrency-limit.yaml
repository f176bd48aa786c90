# Limits reviews to 32 concurrent requests per host. Further requests queue, and checkout gets three times the share of other clients.
# Needs: workloads.yaml, workload checkout
apiVersion: ironmesh.dev/v1
kind: ConcurrencyLimit
metadata:
  name: reviews
spec:
  selector:
    matchLabels:
      app: reviews
  maxRequests: 32
  queue:
    maxRequests: 50
    timeout: 2s
  weights:
    - principals: ["cluster.local/ns/default/sa/checkout"]
      weight: 3
