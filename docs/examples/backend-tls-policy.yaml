# The gateway connects to an external server by TLS, and trusts only the CAs in `partner-ca`.
# Create that secret first: `meshctl resource secret create partner-ca --ca partner-root.pem`.
# Needs: gateway-api.yaml, secret partner-ca
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: partner
spec:
  hosts: [api.partner.example]
  resolution: DNS
  ports:
    - number: 443
      name: https
      protocol: HTTP
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata:
  name: partner
spec:
  targetRefs:
    - group: networking.istio.io
      kind: ServiceEntry
      name: partner
  validation:
    hostname: api.partner.example
    caCertificateRefs:
      - group: ""
        kind: ConfigMap
        name: partner-ca
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: partner
spec:
  parentRefs:
    - name: public
  hostnames: ["partner.example.com"]
  rules:
    - backendRefs:
        - group: networking.istio.io
          kind: Hostname
          name: api.partner.example
          port: 443
