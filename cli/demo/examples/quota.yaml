# Each client may send 60 requests a day to ratings, on both of its hosts together. Further requests
# get 429. `meshctl policy quota` shows each client's use, and `meshctl delete ratelimit ratings` ends it.
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata:
  name: ratings
spec:
  selector:
    matchLabels:
      app: ratings
  limits:
    - name: daily
      scope: MESH
      by: { identity: true }
      requests: 60
      per: 1d
      responseHeaders: true
      timeout: 5s
      failureMode: DENY
