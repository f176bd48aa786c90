# Replaces the body of each 5xx response of `productpage` with RFC 9457 problem details, so that
# clients see no stack trace. The body names the request's id, by which you find it in the logs.
# An empty body, or one too large to buffer, gets no details.
# Needs: workloads.yaml
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata:
  name: problem-details
spec:
  selector:
    matchLabels: {app: productpage}
  match:
  - mode: SERVER
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        local id = (handle:headers():get("x-request-id") or ""):match("^[%w-]+$") or "unknown"
        handle:streamInfo():dynamicMetadata():set("problem", "id", id)
      end

      function envoy_on_response(handle)
        local status = tonumber(handle:headers():get(":status"))
        if status < 500 then return end
        local body = handle:body()
        if body == nil then return end
        local request = handle:streamInfo():dynamicMetadata():get("problem") or {id = "unknown"}
        local length = body:setBytes(string.format(
          '{"title":"Server error","status":%d,"requestId":"%s"}', status, request.id))
        handle:headers():replace("content-type", "application/problem+json")
        handle:headers():replace("content-length", tostring(length))
        handle:headers():remove("content-encoding")
      end
