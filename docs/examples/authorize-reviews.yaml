# Allows only GET requests from productpage to reviews. All other requests get 403.
# Needs: workloads.yaml
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews-readers
spec:
  selector:
    matchLabels:
      app: reviews
  action: ALLOW
  rules:
    - from:
        - source:
            principals: ["*/ns/default/sa/productpage"]
      to:
        - operation:
            methods: ["GET"]
