# Fault injection: the client's agent aborts half of the requests from reviews to ratings with 503.
# Some pages show reviews without stars. `meshctl edges` and the dashboard show the failing edge.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: ratings
spec:
  hosts: [ratings]
  http:
    - fault:
        abort:
          httpStatus: 503
          percentage: { value: 50 }
      route:
        - destination: { host: ratings }
