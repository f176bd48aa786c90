# One oauth2-proxy logs users in for all sites of a gateway. The gateway verifies the ID token that
# it returns, and gives the app the user's address and groups.
# docs/tasks/end-users.md lists oauth2-proxy's arguments.
# A mesh has one MeshConfig, so merge this one into yours if you have one.
# Needs: gateway.yaml, service oauth2-proxy:4180, service site:80, secret sites
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - name: oauth2-proxy
      envoyExtAuthzHttp:
        service: oauth2-proxy.default.svc.cluster.local
        port: 4180
        includeRequestHeadersInCheck: [cookie, accept]
        includeAdditionalHeadersInCheck:
          # The page to which the user returns after the login.
          x-auth-request-redirect: "https://%REQ(:authority)%%REQ(:path)%"
        headersToUpstreamOnAllow: [authorization]
        headersToDownstreamOnAllow: [set-cookie]
        headersToDownstreamOnDeny: [content-type, set-cookie]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: login, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  action: CUSTOM
  provider: { name: oauth2-proxy }
  rules:
    - to: [{ operation: { notHosts: [login.example.com] } }]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: login, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  jwtRules:
    - issuer: https://id.example.com
      audiences: [sites]
      outputClaimToHeaders:
        - { header: x-email, claim: email }
        - { header: x-groups, claim: groups }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: staff, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  rules:
    - to: [{ operation: { hosts: [login.example.com] } }]
    - when: [{ key: "request.auth.claims[groups]", values: [staff] }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: sites }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: ["*.example.com"]
      tls: { mode: SIMPLE, credentialName: sites }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: login }
spec:
  hosts: [login.example.com]
  gateways: [sites]
  http: [{ route: [{ destination: { host: oauth2-proxy } }] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: sites }
spec:
  hosts: [shop.example.com, wiki.example.com]
  gateways: [sites]
  http:
    - route: [{ destination: { host: site } }]
      corsPolicy:
        allowOrigins: [{ exact: "https://shop.example.com" }]
        allowCredentials: true
