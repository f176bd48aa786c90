# Rejects traffic to unknown destinations, on every host. Normalizes `//` and `%2F` in paths to `/`.
# A mesh has one MeshConfig, so merge this one into yours if you have one.
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata:
  name: mesh
  namespace: istio-system
spec:
  outboundTrafficPolicy:
    mode: REGISTRY_ONLY
  pathNormalization:
    normalization: DECODE_AND_MERGE_SLASHES
