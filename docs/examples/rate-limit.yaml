# Limits reviews on each host to 200 requests per second in total, and 50 per client. Each user can read ten reviews per minute.
# Further requests get 429 with a retry-after header.
# A client's requests without an end-user header count as one user, so the demo's load gets 429.
# Needs: workloads.yaml
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata:
  name: reviews
spec:
  selector:
    matchLabels:
      app: reviews
  limits:
    - name: all
      requests: 200
    - name: each-caller
      by:
        identity: true
      requests: 50
    - name: each-user
      to:
        - operation:
            methods: ["GET"]
            paths: ["/reviews/*"]
      by:
        identity: true
        header: end-user
      requests: 10
      per: 1m
