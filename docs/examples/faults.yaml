# Injects faults into requests for ratings: 10 % are delayed by 2 seconds, and 1 % get 500.
# If ratings has live traffic, apply this with `--confirm broken-calls`.
# Needs: service ratings:9080
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: ratings
spec:
  hosts: [ratings]
  http:
    - fault:
        delay:
          fixedDelay: 2s
          percentage: { value: 10 }
        abort:
          httpStatus: 500
          percentage: { value: 1 }
      route:
        - destination: { host: ratings }
      timeout: 5s
      retries:
        attempts: 2
        perTryTimeout: 1.5s
        retryOn: connect-failure,refused-stream,503
