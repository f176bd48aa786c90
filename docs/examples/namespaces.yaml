# A label for the namespace shop, and a grant that lets its routes use reviews.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels:
    gateway-access: public
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata:
  name: shop-to-reviews
spec:
  from:
    - group: gateway.networking.k8s.io
      kind: HTTPRoute
      namespace: shop
  to:
    - group: ""
      kind: Service
      name: reviews
