# Only productpage may GET reviews. All other clients get 403, including other users on the hosts of
# productpage and reviews.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews-only-productpage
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
            methods: [GET]
