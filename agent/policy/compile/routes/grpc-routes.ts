// GRPCRoutes as HTTPRoutes: a call is a request whose path is /SERVICE/METHOD.
import type { GrpcMethodSpec, GrpcRouteSpec } from "../../../api/gateway-api/grpc-route.ts";
import type { HttpRouteMatchSpec, HttpRouteSpec } from "../../../api/gateway-api/http-route.ts";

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
