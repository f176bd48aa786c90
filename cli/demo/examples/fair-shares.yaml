# details handles at most 4 requests at once. Further requests queue, and each client gets an equal
# share.
apiVersion: ironmesh.dev/v1
kind: ConcurrencyLimit
metadata:
  name: details
spec:
  selector:
    matchLabels:
      app: details
  maxRequests: 4
  queue:
    maxRequests: 500
    timeout: 30s
