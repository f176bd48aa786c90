# Rejects TCP connections to unknown destinations. Normalizes `//` and `%2F` in paths to `/`.
# Run the agents with `--mode all`. In the default mode, undeclared destinations stay reachable.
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
