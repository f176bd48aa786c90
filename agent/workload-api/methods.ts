// The five methods of the SPIFFE Workload API, for a client whose workload is known.
// https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Workload_API.md
import { AUDIENCES_RULE, areAudiences } from "#agent/api/security/svid.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { GrpcFailure } from "#agent/protocol/grpc-server.ts";
import type { JwtSvids } from "./jwt-svids.ts";
import {
  readJwtRequest,
  writeJwtBundles,
  writeJwtSvid,
  writeValidation,
  writeX509Bundles,
  writeX509Svid,
  type X509Svid,
} from "./messages.ts";

export interface MethodInput {
  readonly workload: LocalWorkload;
  readonly trustDomain: string;
  readonly svid: X509Svid;
  readonly roots: readonly string[];
  readonly jwtSvids: JwtSvids;
}

type Response = Result<Uint8Array, GrpcFailure>;

export interface Method {
  /** A stream calls `respond` repeatedly, and sends each response that differs from the last. */
  readonly isStream: boolean;
  respond(input: MethodInput, request: Uint8Array): Response | Promise<Response>;
}

/** By path. */
export const METHODS: ReadonlyMap<string, Method> = new Map<string, Method>([
  ["/SpiffeWorkloadAPI/FetchX509SVID", { isStream: true, respond: fetchX509Svid }],
  ["/SpiffeWorkloadAPI/FetchX509Bundles", { isStream: true, respond: fetchX509Bundles }],
  ["/SpiffeWorkloadAPI/FetchJWTBundles", { isStream: true, respond: fetchJwtBundles }],
  ["/SpiffeWorkloadAPI/FetchJWTSVID", { isStream: false, respond: fetchJwtSvid }],
  ["/SpiffeWorkloadAPI/ValidateJWTSVID", { isStream: false, respond: validateJwtSvid }],
]);

export const denied = (message: string): Result<never, GrpcFailure> =>
  err({ status: "PERMISSION_DENIED", message });
const invalid = (message: string): Response => err({ status: "INVALID_ARGUMENT", message });
export const nameOf = ({ namespace, name }: LocalWorkload): string => `${namespace}/${name}`;

function fetchX509Svid({ workload, svid, roots }: MethodInput): Response {
  if (workload.workloadApi !== "X509_AND_JWT")
    return denied(`Workload ${nameOf(workload)} needs workloadApi: X509_AND_JWT`);
  return ok(writeX509Svid(svid, roots));
}

function fetchX509Bundles({ trustDomain, roots }: MethodInput): Response {
  return ok(writeX509Bundles(trustDomain, roots));
}

async function fetchJwtBundles({ trustDomain, jwtSvids }: MethodInput): Promise<Response> {
  const keys = await jwtSvids.keys();
  return keys.ok ? ok(writeJwtBundles(trustDomain, keys.value)) : keys;
}

async function fetchJwtSvid(
  { workload, jwtSvids }: MethodInput,
  request: Uint8Array,
): Promise<Response> {
  const { identity } = workload;
  const { audiences = [], text: wanted } = readJwtRequest(request) ?? {};
  if (!areAudiences(audiences)) return invalid(`audience ${AUDIENCES_RULE}`);
  if (wanted !== "" && wanted !== identity)
    return denied(`the only identity of this process is ${identity}`);
  const token = await jwtSvids.fetch(nameOf(workload), { identity, audiences });
  return token.ok ? ok(writeJwtSvid(identity, token.value)) : token;
}

async function validateJwtSvid({ jwtSvids }: MethodInput, request: Uint8Array): Promise<Response> {
  const { audiences = [], text: token } = readJwtRequest(request) ?? {};
  const audience = audiences.at(-1);
  if (!audience || !token) return invalid("audience and svid are required");
  const claims = await jwtSvids.validate(token, audience);
  return claims.ok ? ok(writeValidation(String(claims.value["sub"]), claims.value)) : claims;
}
