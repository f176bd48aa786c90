# A SPIRE trust domain as a partner, whose bundle endpoint has a web certificate.
# For another mesh, `meshctl cluster partner connect` writes this resource.
# Needs: workloads.yaml
apiVersion: ironmesh.dev/v1
kind: TrustDomain
metadata:
  name: acme.example
  namespace: istio-system
spec:
  bundleEndpoint:
    url: https://spire.acme.example/
  exports: [reviews.default]
