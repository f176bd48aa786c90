// The input of response-schemas.ts: the body that each handler of the operator API returns.
import type { ApiError } from "#agent/api/session/session.ts";
import type { OperatorApi } from "#registry/features.ts";

type Route = {
  [Path in keyof OperatorApi]: {
    [Key in keyof OperatorApi[Path]]: Key extends `$${infer Method}`
      ? { name: `${Uppercase<Method>} ${Path}`; body: Success<OperatorApi[Path][Key]> }
      : never;
  }[keyof OperatorApi[Path]];
}[keyof OperatorApi];
type Success<Endpoint> = Endpoint extends { status: 200; output: infer Body } ? Body : never;
type Bodies = { [Each in Route as Each["name"]]: Each["body"] };

export interface OperatorResponses extends Bodies {
  error: ApiError;
}
