# Every host with the label role=web serves `web`, as soon as its app is ready. See docs/tasks/scaling-groups.md.
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: web
  labels: { app: web }
spec:
  hostSelector:
    matchLabels: { role: web }
  serviceAccount: web
  process: { user: www-data }
  probe:
    httpGet: { port: 8080, path: / }
  services:
    - name: web
      ports: [{ port: 80, targetPort: 8080, protocol: HTTP }]
