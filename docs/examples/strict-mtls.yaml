# Requires mTLS for all workloads in the namespace default, and rejects plaintext.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: default
spec:
  mtls:
    mode: STRICT
