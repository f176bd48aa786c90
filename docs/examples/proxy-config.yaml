# At most two threads for the traffic of reviews.
# Needs: workloads.yaml
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata:
  name: reviews
spec:
  selector:
    matchLabels:
      app: reviews
  concurrency: 2
