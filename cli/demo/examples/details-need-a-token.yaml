# details requires a JWT from the bookstore's issuer. The issuer's private key no longer exists, so
# alice's token below is the only valid one.
#   curl -H "authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImRlbW8ifQ.eyJpc3MiOiJodHRwczovL2lkLmJvb2tzdG9yZS50ZXN0Iiwic3ViIjoiYWxpY2UiLCJleHAiOjQxMDI0NDQ4MDB9.aKytEzsEwy-hyMAASTCaqBYmM_t5u2-rJf-m4dxx-TekTatJ2L4Xb4pKHbZ46pjswL1tP8OmxW0z-Ixov088MQ" http://details:9080/details/0
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata:
  name: details
spec:
  selector:
    matchLabels:
      app: details
  jwtRules:
    - issuer: https://id.bookstore.test
      jwks: '{"keys":[{"crv":"P-256","kty":"EC","x":"Z9LgSH0tXdUGvwyDskB1Up7z1dVcpHNnKgDzJCuH5tA","y":"ha52C3uWWY4kaW_9fndb_g_Dl9dzNyq6_zrSQ7Eoquw","kid":"demo"}]}' # for a live issuer, set jwksUri or omit both
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: details-need-a-token
spec:
  selector:
    matchLabels:
      app: details
  rules:
    - from:
        - source:
            requestPrincipals: ["https://id.bookstore.test/*"]
