# Replaces the Gateway of gateway.yaml with one for HTTPS, on the same Workload. Replaces the VirtualService of gateway.yaml too.
# Upload the certificate with `meshctl resource secret create shop --cert fullchain.pem --key privkey.pem`,
# or order it by ACME with `meshctl resource secret order shop --agree-to-terms`.
# Needs: gateway.yaml, secret shop
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: public
spec:
  selector:
    istio: ingressgateway
  servers:
    - port:
        number: 80 # serves ACME challenges, and redirects all other requests to HTTPS
        name: http
        protocol: HTTP
      hosts: ["shop.example.com"]
      tls:
        httpsRedirect: true
    - port:
        number: 443
        name: https
        protocol: HTTPS
      hosts: ["shop.example.com"]
      tls:
        mode: SIMPLE
        credentialName: shop
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: shop
spec:
  hosts: ["shop.example.com"]
  gateways: [public]
  http:
    - route:
        - destination:
            host: web
