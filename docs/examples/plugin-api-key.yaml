# Requires an API key for `ratings`. The app receives the key's owner in `x-consumer`, and never the key.
# Replace the key before you apply this. Operators who may read this resource can read the keys.
# Needs: workload ratings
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

      local function authenticate(handle)
        local headers = handle:headers()
        local consumer = assert(consumers[headers:get("x-api-key") or ""])
        headers:remove("x-api-key")
        headers:replace("x-consumer", consumer)
      end

      -- An uncaught error would let the request continue, so every error leads to the denial.
      function envoy_on_request(handle)
        if not pcall(authenticate, handle) then
          handle:respond({[":status"] = "401"}, "missing or unknown API key\n")
        end
      end
