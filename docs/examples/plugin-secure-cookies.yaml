# Adds Secure, HttpOnly and SameSite to each cookie of `productpage` that lacks them.
# Needs: workloads.yaml
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata:
  name: secure-cookies
spec:
  selector:
    matchLabels: {app: productpage}
  match:
  - mode: SERVER
  lua:
    inlineCode: |
      local function harden(cookie)
        for _, attribute in ipairs({"Secure", "HttpOnly", "SameSite=Lax"}) do
          local name = attribute:match("^%a+"):lower()
          if not (cookie:lower() .. ";"):find(";%s*" .. name .. "%s*[;=]") then
            cookie = cookie .. "; " .. attribute
          end
        end
        return cookie
      end

      function envoy_on_response(handle)
        local headers = handle:headers()
        local cookies = {}
        for i = 1, headers:getNumValues("set-cookie") do
          cookies[i] = harden(headers:getAtIndex("set-cookie", i - 1))
        end
        headers:remove("set-cookie")
        for _, cookie in ipairs(cookies) do headers:add("set-cookie", cookie) end
      end
