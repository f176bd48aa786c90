# The gateway logs the wiki's users in, and gives the app their address. Store the client secret first:
#   meshctl resource secret create wiki-login --client-secret FILE
apiVersion: ironmesh.dev/v1
kind: OIDCAuthentication
metadata: { name: wiki }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  to: [{ operation: { hosts: [wiki.example.com] } }]
  issuer: https://id.example.com
  clientId: wiki
  credentialName: wiki-login
  outputClaimToHeaders: [{ header: x-email, claim: email }]
