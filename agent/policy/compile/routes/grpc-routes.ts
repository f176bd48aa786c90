// Translates a GRPCRoute to an HTTPRoute. A gRPC call is a request with the path /SERVICE/METHOD.
import type { GrpcMethodSpec, GrpcRouteSpec } from "#agent/api/gateway-api/grpc-route.ts";
import type { HttpRouteMatchSpec, HttpRouteSpec } from "#agent/api/gateway-api/http-route.ts";

export const asHttpRoute = ({ rules = [{}], ...rest }: GrpcRouteSpec): HttpRouteSpec => ({
  ...rest,
  rules: rules.map(({ matches = [], ...rule }) => ({
    ...rule,
    matches: matches.map(({ method, headers }) => ({
      headers,
      ...(method === undefined ? {} : { path: pathOf(method) }),
    })),
  })),
});

const ANY = "[^/]+";

function pathOf({ type, service, method }: GrpcMethodSpec): HttpRouteMatchSpec["path"] {
  if (type !== "RegularExpression" && service !== undefined)
    return method === undefined
      ? { value: `/${service}` }
      : { type: "Exact", value: `/${service}/${method}` };
  return {
    type: "RegularExpression",
    value: `/(?:${service ?? ANY})/(?:${method ?? ANY})`,
  };
}
