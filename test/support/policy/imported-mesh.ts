// Runs `meshctl resource import consul`, and authorizes requests against the result with the agent's own
// compiler and policy engine.

import fc from "fast-check";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { authorizeConnection, authorizeRequest } from "#agent/policy/authz/authorize.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { Loss } from "#cli/import/losses.ts";
import { type CliResult, meshctl } from "#test/support/base/cli-terminal.ts";
import { compileFor, readAll } from "#test/support/gateway/gateway-mesh.ts";

export interface Import extends CliResult {
  readonly resources: readonly ResourceDocument[];
  readonly losses: readonly Loss[];
  /** `EFFECT ENTRY PATH` of each loss. */
  readonly lost: readonly string[];
}

/** Throws when the command writes no result, or one that `meshctl apply` would reject. */
export async function runImport(
  flags: readonly string[],
  given: { env?: Record<string, string>; stdin?: string },
): Promise<Import> {
  const ran = await meshctl(["resource", "import", "consul", "-o", "json", ...flags], given);
  if (ran.out === "") throw new Error(ran.err);
  const { losses } = JSON.parse(ran.out) as { losses: Loss[] };
  const lost = losses.map(({ effect, entry, path }) => `${effect} ${entry} ${path}`.trim());
  return { ...ran, resources: readAll(ran.out), losses, lost };
}

export const importEntries = (
  entries: readonly object[],
  defaultPolicy = "deny",
  ...flags: readonly string[]
): Promise<Import> =>
  runImport(["-f", "-", "--default-policy", defaultPolicy, ...flags], {
    stdin: JSON.stringify(entries),
  });

export interface Call {
  readonly method: string;
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
}

/**
 * Whether a request is allowed. An undefined `source` is a plaintext client. An undefined `call` is
 * an opaque TCP connection.
 */
type Authorizer = (source: string | undefined, destination: string, call?: Call) => boolean;

/** Declares a Workload for each destination, without labels. */
export function authorizerOf(
  resources: readonly ResourceDocument[],
  services: readonly string[],
): Authorizer {
  const workloads = services.map((name, i) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace: "default" },
    spec: {
      hosts: ["vm"],
      serviceAccount: name,
      process: { user: name },
      services: [{ name, ports: [{ port: 8_000 + i }] }],
    },
  }));
  const { snapshot } = compileFor("vm", { vm: "10.0.0.2" }, [...workloads, ...resources]);
  return (source, destination, call) => {
    const workload = snapshot.workloads.find(({ name }) => name === destination);
    const [port] = workload?.ports ?? [];
    if (workload === undefined || port === undefined) throw new Error(`no ${destination}`);
    const identity = source && `spiffe://mesh/ns/default/sa/${source}`;
    const args = [
      workload.authorization,
      { identity, address: "10.0.0.1" },
      reachedPort(port),
    ] as const;
    if (call === undefined) return authorizeConnection(...args).allowed;
    const headers = headerReader(Object.entries(call.headers));
    return authorizeRequest(...args, {
      ...call,
      authority: destination,
      scheme: "http",
      ...headers,
    }).allowed;
  };
}

export const NAMED = ["web", "api", "db"];
/** NAMED, and one service that no intention names. */
export const SERVICES = [...NAMED, "later"];

const action = fc.constantFrom("allow", "deny");
const name = fc.constantFrom(...NAMED, "*");

export const l4Intentions = fc.uniqueArray(
  fc.record({ SourceName: name, DestinationName: name, Action: action }),
  { maxLength: 9, size: "max", selector: (one) => `${one.SourceName} ${one.DestinationName}` },
);

const PATHS = [{}, { PathExact: "/a" }, { PathPrefix: "/a" }, { PathPrefix: "/a/b" }];
const HEADERS = [{ Present: true }, { Exact: "red" }, { Prefix: "re" }, { Suffix: "ed" }];

/**
 * Random permissions of Consul 1.9 and later. With `isExact`, only conditions that policies can
 * express.
 */
export function permissions(isExact: boolean) {
  const paths = [
    ...[...PATHS, { PathPrefix: "/" }, { PathRegex: "/b.*" }, { PathRegex: ".*/b" }],
    ...(isExact ? [] : ["/a/[0-9]+", "/ab?", "/a|/b"].map((PathRegex) => ({ PathRegex }))),
    ...(isExact ? [] : [{ PathExact: "/a*" }, { PathPrefix: "/{*}" }]),
  ];
  const headers = [...HEADERS, ...(isExact ? [] : [{ Regex: "r[a-e]d" }, { Exact: "*" }])];
  const header = fc
    .tuple(fc.constantFrom("X-Team", "x-role"), fc.constantFrom(...headers), fc.boolean())
    .map(([Name, match, Invert]) => ({ Name, ...match, Invert }));
  const http = fc
    .tuple(
      fc.constantFrom(...paths),
      fc.subarray(["GET", "POST"]),
      fc.array(header, { maxLength: 2 }),
    )
    .filter(([path, methods, some]) => Object.keys(path).length + methods.length + some.length > 0)
    .map(([path, Methods, Header]) => ({ ...path, Methods, Header }));
  return fc.array(fc.record({ Action: action, HTTP: http }), { minLength: 1, maxLength: 3 });
}

/** Every combination of the values that those permissions distinguish. */
export const CALLS: readonly Call[] = ["/a", "/ab", "/a/b", "/a/7", "/a*", "/b", "/c?x=/b"].flatMap(
  (path) =>
    ["GET", "POST", "PUT"].flatMap((method) =>
      [
        {},
        { "x-team": "red" },
        { "x-team": "rest", "x-role": "red" },
        { "x-team": "bed", "x-role": "*" },
      ].map((headers) => ({ method, path, headers: headers as Call["headers"] })),
    ),
);
