// Generates small meshes and their changes, for the tests of the rule that no client gains access
// unless a policy names it, or the review asks for a confirmation.
import fc from "fast-check";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { own, security } from "./reviewed-change.ts";

export const HOSTS = ["a", "b"] as const;
export const PORTS = [8401, 8402] as const;
export const APP_UID = 62_450;
/** The address of the client without an agent. The members are in the same /24. */
export const STRANGER = "10.79.1.3";

const signer = await Signer.make("ES256");
const tokenOf = (iss: string) => signer.sign({ iss, sub: "joe", exp: 4_000_000_000 });
const TOKENS = { one: await tokenOf("one"), two: await tokenOf("two") };
const head = (line: string, token?: string) =>
  `${line} HTTP/1.1\r\nhost: app\r\n${token ? `authorization: Bearer ${token}\r\n` : ""}\r\n`;

/** The bytes of each request, by its name. */
export const REQUESTS: Readonly<Record<string, string>> = {
  ...Object.fromEntries(["GET /a", "HEAD /a", "PUT /a", "GET /admin"].map((it) => [it, head(it)])),
  "GET /a as one/joe": head("GET /a", TOKENS.one),
  "GET /a as two/joe": head("GET /a", TOKENS.two),
};

const oneOf = fc.constantFrom;
const source = oneOf(
  "",
  "serviceAccounts: [ann]",
  "principals: [cluster.local/ns/default/sa/ann]",
  "serviceAccounts: [ann, bob]",
  'principals: ["*"]',
  'principals: ["*/sa/eve"]',
  "namespaces: [default]",
  "notNamespaces: [other]",
  "notServiceAccounts: [ann]",
  `ipBlocks: [${STRANGER}/32]`,
  "ipBlocks: [10.79.1.0/24]",
  "requestPrincipals: [one/joe]",
  'requestPrincipals: ["*"]',
  'notRequestPrincipals: ["*"]',
);
const operation = oneOf(
  "",
  "",
  "methods: [GET]",
  "methods: [GET, HEAD]",
  "notMethods: [GET]",
  "paths: [/a]",
  'paths: ["/a*"]',
  "notPaths: [/admin]",
  `ports: ["${PORTS[0]}"]`,
);
const selector = oneOf(
  "",
  "",
  "selector: {matchLabels: {app: a}}, ",
  "selector: {matchLabels: {app: b}}, ",
);
const scope = fc.oneof(
  selector,
  selector,
  oneOf(`targetRefs: [{group: "", kind: Service, name: s${PORTS[0]}}], `),
);
const mode = oneOf("", "STRICT", "STRICT", "PERMISSIVE", "DISABLE");
const workloadFields = (name: string) => ({
  [`${name} label`]: oneOf("a", "b"),
  [`${name} address`]: oneOf("", "", "", "address: loopback, "),
  [`${name} ${PORTS[0]}`]: oneOf("HTTP", "HTTP", "TCP", "AUTO"),
  [`${name} ${PORTS[1]}`]: oneOf("HTTP", "TCP", "AUTO", "", ""),
});
const POLICIES = ["p1", "p2"];
const policyFields = (name: string) => ({
  [`${name} action`]: oneOf("ALLOW", "ALLOW", "ALLOW", "DENY", "DENY", "AUDIT", ""),
  [`${name} scope`]: scope,
  [`${name} source`]: source,
  [`${name} operation`]: operation,
});
/** An empty value omits its port, host or resource. */
const FIELDS: Record<string, fc.Arbitrary<string>> = {
  ...Object.fromEntries(HOSTS.map((host) => [host, oneOf("w1", "w1", "w2", "")])),
  ...workloadFields("w1"),
  ...workloadFields("w2"),
  ...Object.assign({}, ...POLICIES.map(policyFields)),
  "mesh mode": mode,
  "own mode": mode,
  "own scope": selector,
  issuers: oneOf("", "one", "one two"),
  "issuers scope": selector,
};

export type GeneratedMesh = Readonly<Record<string, string>>;

export const meshes: fc.Arbitrary<GeneratedMesh> = fc.record(FIELDS);

/** New values for one or two fields. */
export const changes: fc.Arbitrary<GeneratedMesh> = fc
  .array(
    oneOf(...Object.entries(FIELDS)).chain(([name, value]) => fc.record({ [name]: value })),
    { minLength: 1, maxLength: 2 },
  )
  .map((edits) => Object.assign({}, ...edits));

/** Both Workloads back one service, unless they disagree on its protocol. */
export const serviceOf = (mesh: GeneratedMesh, workload: string, port: number): string =>
  `${mesh[`${workload} ${port}`] === mesh[`w1 ${port}`] ? "s" : "t"}${port}`;

export function documentsOf(mesh: GeneratedMesh): string[] {
  const workloads = ["w1", "w2"].flatMap((name) => {
    const hosts = HOSTS.filter((host) => mesh[host] === name);
    const services = PORTS.filter((port) => mesh[`${name} ${port}`]).map((port) => {
      const declared = `, protocol: ${mesh[`${name} ${port}`]}`.replace(", protocol: AUTO", "");
      return `{name: ${serviceOf(mesh, name, port)}, ports: [{port: ${port}${declared}}]}`;
    });
    const spec = `hosts: [${hosts}], ${mesh[`${name} address`]}serviceAccount: app, process: {uid: ${APP_UID}}, services: [${services}]`;
    return hosts.length === 0
      ? []
      : own("Workload", `${name}, labels: {app: ${mesh[`${name} label`]}}`, spec);
  });
  const policies = POLICIES.filter((name) => mesh[`${name} action`]).map((name) => {
    const [from, to] = [mesh[`${name} source`], mesh[`${name} operation`]];
    const rule = [from && `from: [{source: {${from}}}]`, to && `to: [{operation: {${to}}}]`];
    const spec = `action: ${mesh[`${name} action`]}, rules: [{${rule.filter(Boolean)}}]`;
    return security("AuthorizationPolicy", name, mesh[`${name} scope`] + spec);
  });
  const mtls = (name: string, target = "", value = "") =>
    value ? [security("PeerAuthentication", name, `${target}mtls: {mode: ${value}}`)] : [];
  const jwtRules = (mesh["issuers"]?.match(/\w+/g) ?? []).map(
    (issuer) => `{issuer: ${issuer}, jwks: '${keySetOf(signer)}'}`,
  );
  const tokens = `${mesh["issuers scope"]}jwtRules: [${jwtRules}]`;
  return [
    ...workloads,
    ...policies,
    ...mtls("mesh, namespace: istio-system", "", mesh["mesh mode"]),
    ...mtls("own", mesh["own scope"], mesh["own mode"]),
    ...(jwtRules.length > 0 ? [security("RequestAuthentication", "tokens", tokens)] : []),
  ];
}

/** The sources of the policies with this action. */
export const sourcesOf = (mesh: GeneratedMesh, action: string): string[] =>
  POLICIES.flatMap((name) =>
    mesh[`${name} action`] === action ? `${mesh[`${name} source`]}` : [],
  );

/**
 * Whether an ALLOW rule, or the exception of a DENY rule, has the exact name of the call's account or
 * end user. A call begins with `NAMESPACE/ACCOUNT` if its client has one, and contains its request's name.
 */
export function isNamed(call: string, mesh: GeneratedMesh): boolean {
  const names = [/^\w+\/(\w+)/, / as (\w+\/\w+)/].flatMap((name) => name.exec(call)?.[1] ?? []);
  return [
    ...sourcesOf(mesh, "ALLOW").filter((given) => !given.startsWith("not")),
    ...sourcesOf(mesh, "DENY").filter((given) => given.startsWith("not")),
  ].some((given) => !given.includes("*") && names.some((name) => given.includes(name)));
}
