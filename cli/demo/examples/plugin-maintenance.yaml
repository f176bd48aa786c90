# A Lua plug-in on productpage. It shows a maintenance page to the user mallory, and marks all other
# responses with a header. Edit the script and apply it again: no request fails.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata:
  name: maintenance
spec:
  selector:
    matchLabels:
      app: productpage
  match:
    - mode: SERVER
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        if handle:headers():get("end-user") == "mallory" then
          handle:respond({[":status"] = "423"}, "Your account is being migrated. Try again later.\n")
        end
      end

      function envoy_on_response(handle)
        handle:headers():replace("x-plugin", "maintenance")
      end
