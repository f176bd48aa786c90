# The tasks of Marathon's app /shop/api are the service `api`, with the identity default/api.
# The config server needs the source `mesos`. See docs/tasks/platforms.md.
apiVersion: ironmesh.dev/v1
kind: TaskWorkload
metadata:
  name: api
  labels: { app: api }
spec:
  source: mesos
  mesos: { principal: marathon, app: /shop/api }
  serviceAccount: api
  copyLabels: [version]
  services:
    - name: api
      ports: [{ port: 80, protocol: HTTP, taskPort: http }]
