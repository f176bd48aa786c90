# Shifts reviews from v1 to v3 in steps: 1 %, 10 %, 50 % and 100 %. It rolls back if v3 fails more often or is slower.
# `meshctl rollout status` shows the progress.
# It needs live requests to compare the versions.
# Needs: canary.yaml
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata:
  name: reviews
spec:
  from: { host: reviews, subset: v1 }
  to: { host: reviews, subset: v3 }
  steps: [1, 10, 50]
  stepDuration: 5m
