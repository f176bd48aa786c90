# Routes one user to v3 by header, and all others to v1.
# Replaces the VirtualService of canary.yaml.
# Needs: canary.yaml
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: reviews
spec:
  hosts:
    - reviews
  http:
    - name: jason
      match:
        - headers:
            end-user:
              exact: jason
      route:
        - destination: { host: reviews, subset: v3 }
    - name: everybody-else
      route:
        - destination: { host: reviews, subset: v1 }
