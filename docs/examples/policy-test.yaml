# Tests who can read reviews. The server rejects a change that breaks a case.
# Needs: workloads.yaml, authorize-reviews.yaml
apiVersion: ironmesh.dev/v1
kind: PolicyTest
metadata:
  name: reviews
spec:
  cases:
    - { from: productpage, to: reviews, expect: ALLOW }
    - { from: productpage, to: reviews, method: DELETE, expect: DENY }
    - { from: echo, to: reviews, expect: DENY }
    - { from: plaintext, to: reviews, expect: DENY }
