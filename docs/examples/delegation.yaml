# Lets the writers of the namespace shop declare Workloads for their own users and ports.
apiVersion: ironmesh.dev/v1
kind: Delegation
metadata:
  name: shop
  namespace: shop
spec:
  hostSelector: { matchLabels: { team: shop } }
  users: ["shop-*"]
  ports: [8000-8099]
