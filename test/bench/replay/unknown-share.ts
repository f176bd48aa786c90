// Measures how often replay returns "unknown" under real users' AuthorizationPolicies. Each policy
// gets the same number of calls through the real data path, derived from its own clients and paths.
import fc from "fast-check";
import { readResources } from "#agent/api/read-yaml.ts";
import { specOf } from "#agent/api/resource.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import { HostReplay } from "#registry/replay/host-replay.ts";
import { compileFor } from "#test/support/gateway/gateway-mesh.ts";
import { ADDRESS, DecisionHost, resourcesOf } from "#test/support/policy/decision-host.ts";
import { passesInReplay } from "#test/support/replay/last-call.ts";
import { istio } from "#test/support/replay/records.ts";

const CALLS_PER_POLICY = 100;
const IDS = ["42", "3f2b8c1e-9d4a-4f6b-8a2c-5e7d9b1c3a4f", "items/17", "list"];
const JWT = `apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: jwt }
spec: { jwtRules: [{ issuer: idp, jwks: KEYS OF idp }] }`;
const providerOf = (name: string): string => `apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { extensionProviders: [{ name: ${name}, envoyExtAuthzHttp: { service: admin.default.mesh, port: 9090 } }] }`;

/** Half of the calls carry a token, and a quarter a query. */
function callsFor({ rules = [] }: AuthorizationPolicySpec) {
  const operations = rules.flatMap(({ to = [] }) => to.map(({ operation }) => operation));
  const principals = rules.flatMap(({ from = [] }) =>
    from.flatMap(({ source }) => source?.principals ?? []),
  );
  const paths = operations.flatMap((one) => [...(one?.paths ?? []), ...(one?.notPaths ?? [])]);
  const call = fc.record({
    caller: fc.constantFrom(
      "default/client",
      ...principals.flatMap(
        (one) => /ns\/([\w-]+)\/sa(\/[\w-]+)$/.exec(one)?.slice(1).join("") ?? [],
      ),
    ),
    method: fc.constantFrom("GET", "GET", "POST"),
    path: fc
      .tuple(
        fc.constantFrom("/", "/api/*", ...paths),
        fc.constantFrom(...IDS),
        fc.constantFrom("", "", "", "?page=2"),
      )
      .map(([path, id, query]) => path.replace(/\{\*+\}|\*/g, id).replace(/^\/?/, "/") + query),
    token: fc.constantFrom("", "authorization: Bearer x\r\n"),
  });
  return fc.sample(call, { seed: 47, numRuns: CALLS_PER_POLICY });
}

/** For each call: whether it is unknown as written, with a JWT issuer, and also with an ext_authz provider. */
async function unknownUnder(written: AuthorizationPolicySpec): Promise<boolean[][]> {
  const spec = { ...written, selector: undefined, targetRefs: undefined };
  const policy = JSON.stringify(istio("security", "AuthorizationPolicy", spec));
  const withJwt = /requestPrincipals|request\.auth/i.test(policy)
    ? `${policy}\n---\n${JWT}`
    : policy;
  const withBoth = spec.provider ? `${withJwt}\n---\n${providerOf(spec.provider.name)}` : withJwt;
  const variants = await Promise.all([policy, withJwt, withBoth].map(resourcesOf));
  const hosts = variants.map(
    (one) => new HostReplay(compileFor("vm", { vm: ADDRESS }, one).snapshot),
  );
  const live = new DecisionHost(variants[0] ?? []);
  const rows: boolean[][] = [];
  for (const { caller, method, path, token } of callsFor(written)) {
    const head = `${method} ${path} HTTP/1.1\r\nhost: server\r\nuser-agent: curl\r\naccept: */*\r\n${token}\r\n`;
    const { client } = await live.send(caller, 8080, head, true);
    const last = live.lastCall.take();
    if (last === undefined || passesInReplay(last) === !client.text.includes(" 200 "))
      throw new Error(`replay contradicts ${client.text} for ${head}`);
    rows.push(hosts.map((host) => passesInReplay({ ...last, host }) === undefined));
  }
  return rows;
}

export async function unknownShare(yaml: string): Promise<void> {
  const rows: boolean[][] = [];
  for (const text of yaml.split(/^---$/m))
    for (const one of readResources(text, "policies").resources)
      rows.push(...(await unknownUnder(specOf(one, "AuthorizationPolicy"))));
  const [plain, jwt, both] = [0, 1, 2].map((i) =>
    ((100 * rows.filter((row) => row[i]).length) / rows.length).toFixed(1),
  );
  console.log(
    `unknown under ${rows.length / CALLS_PER_POLICY} policies: ${plain} % as written, ${jwt} % with JWT issuers, ${both} % with ext_authz providers too`,
  );
}
