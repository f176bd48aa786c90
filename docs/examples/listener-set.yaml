# A team adds its own listeners for shop.example.com to a shared Gateway, which accepts ListenerSets from all namespaces.
# Upload the certificate first: `meshctl resource secret create shop --cert fullchain.pem --key privkey.pem`.
# Needs: gateway-api.yaml, secret shop
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: shared
  namespace: istio-system
spec:
  gatewayClassName: ironmesh
  allowedListeners:
    namespaces:
      from: All
  listeners:
    - name: http
      port: 80
      protocol: HTTP
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata:
  name: shop
spec:
  parentRef:
    name: shared
    namespace: istio-system
  listeners:
    - name: https
      port: 443
      protocol: HTTPS
      hostname: shop.example.com
      tls:
        certificateRefs:
          - name: shop
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: shop-https
spec:
  parentRefs:
    - kind: ListenerSet
      name: shop
  rules:
    - backendRefs:
        - name: web
          port: 80
