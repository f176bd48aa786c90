# Limits request bodies at the ingress gateway to 1 MiB. Uploads may have 100 MiB, and one gRPC stream has no limit.
# Needs: gateway.yaml
apiVersion: ironmesh.dev/v1
kind: BodyLimit
metadata:
  name: edge
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  maxSize: 1Mi
  rules:
    - to:
        - operation:
            hosts: ["shop.example.com"]
            paths: ["/upload/*"]
      maxSize: 100Mi
    - to:
        - operation:
            paths: ["/shop.Events/Publish"]
      maxSize: unlimited
