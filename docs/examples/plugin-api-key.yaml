# Requires an API key for `ratings`. The app receives the key's owner in `x-consumer`, and never the key.
# Operators who may read this resource can read the keys.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata:
  name: api-key
spec:
  selector:
    matchLabels: {app: ratings}
  phase: AUTHN
  match:
  - mode: SERVER
  lua:
    inlineCode: |
      local consumers = {
        ["replace-with-a-random-key"] = "mobile-app",
      }

      function envoy_on_request(handle)
        local headers = handle:headers()
        local consumer = consumers[headers:get("x-api-key") or ""]
        if consumer == nil then
          handle:respond({[":status"] = "401"}, "missing or unknown API key\n")
          return
        end
        headers:remove("x-api-key")
        headers:replace("x-consumer", consumer)
      end
