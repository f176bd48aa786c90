# Quotas for all hosts of api together. Each API key has 100,000 requests in 30 days, and api calls its vendor at most 100 times a second.
# `meshctl policy quota` shows each key's use.
# Direct calls to the vendor's port 443 are not counted.
# Needs: workload api
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata:
  name: api
spec:
  selector:
    matchLabels:
      app: api
  limits:
    - name: monthly
      scope: MESH
      by:
        header: x-api-key
      requests: 100000
      per: 30d
      responseHeaders: true
      failureMode: ALLOW
    - name: vendor
      scope: MESH
      outbound:
        hosts: [api.vendor.example]
      requests: 100
      failureMode: DENY # 503 while no config server is reachable
---
# The app calls http://api.vendor.example, and its agent originates TLS. The agent can then count the requests.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: vendor
spec:
  hosts: [api.vendor.example]
  resolution: DNS
  ports:
    - number: 80
      targetPort: 443
      name: http
      protocol: HTTP
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata:
  name: vendor
spec:
  host: api.vendor.example
  trafficPolicy:
    tls:
      mode: SIMPLE
