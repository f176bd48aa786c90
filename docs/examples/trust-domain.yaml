# A SPIRE trust domain as a partner, whose bundle endpoint has a web certificate.
# To let it call a service, add `exports: [reviews.default]` and an ALLOW policy that names it.
# For another mesh, `meshctl cluster partner connect` writes this resource.
apiVersion: ironmesh.dev/v1
kind: TrustDomain
metadata:
  name: acme.example
  namespace: istio-system
spec:
  bundleEndpoint:
    url: https://spire.acme.example/
