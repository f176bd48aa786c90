// The npm package `consul` builds the paths, queries and bodies of Consul's API. It does not send
// them, because its transport has no size limit and cannot replace its TLS files.
import Consul from "consul";

/** A request as the package has encoded it. */
export interface EncodedRequest {
  readonly method: "GET" | "PUT";
  /** From `/v1/`, escaped, with the query. */
  readonly path: string;
  readonly body: string | undefined;
}

/** Calls one method of the package. `options` has the consistency mode and the blocking query. */
export type Endpoint = (consul: ConsulPackage, options: object) => Promise<unknown>;

/** The extension API of the package's base class, papi, which its declarations lack. */
type ConsulPackage = Consul & {
  _ext(event: "onRequest", hook: (request: PapiRequest, next: PapiNext) => void): void;
  _put(request: { readonly path: string; readonly body: object }): Promise<unknown>;
};
interface PapiRequest {
  readonly req: Pick<EncodedRequest, "method" | "path">;
  readonly body?: Buffer;
}
/** `false` skips the remaining steps, and resolves the call with `result`. */
type PapiNext = (stop: false, result: EncodedRequest) => void;

const consul = new Consul() as ConsulPackage;
consul._ext("onRequest", ({ req, body }, next) =>
  // Some reverse proxies reject an escaped slash in a path.
  next(false, {
    method: req.method,
    path: req.path.replaceAll("%2F", "/"),
    body: body?.toString(),
  }),
);

/** Rejects if the package finds a required argument missing. */
export const encodeRequest = (endpoint: Endpoint, options: object): Promise<EncodedRequest> =>
  endpoint(consul, options) as Promise<EncodedRequest>;
