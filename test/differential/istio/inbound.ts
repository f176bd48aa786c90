// Translates AuthorizationPolicies and RequestAuthentications into the inbound filters of a sidecar.
import {
  cidr,
  connectionManager,
  hasLabels,
  type Json,
  onLoopback,
  type Resource,
  ROOT_NAMESPACE,
  tcpProxy,
  typed,
} from "./xds.ts";

const TRUST_DOMAIN = "mesh";

/** The network filters of one port of the resources' Workload. */
export function inboundFilters(
  resources: readonly Resource[],
  isHttp: boolean,
  cluster: string,
): Json[] {
  const workload = resources.find(({ kind }) => kind === "Workload");
  // A sidecar ignores policies with targetRefs.
  const applying = (kind: string): Resource[] =>
    resources.filter(
      ({ kind: own, namespace, spec, annotations }) =>
        own === kind &&
        [workload?.namespace, ROOT_NAMESPACE].includes(namespace) &&
        (spec["targetRefs"] ?? spec["targetRef"]) === undefined &&
        annotations["istio.io/dry-run"] !== "true" &&
        hasLabels(workload?.labels ?? {}, spec["selector"]?.matchLabels),
    );
  const rules = ["DENY", "ALLOW"].flatMap((action) => {
    const policies = applying("AuthorizationPolicy").filter(
      ({ spec }) => (spec["action"] ?? "ALLOW") === action,
    );
    return policies.length === 0 ? [] : translatePolicies(policies, action, isHttp);
  });
  if (!isHttp)
    return [
      ...rules.map((one) =>
        typed("filters.network.rbac.v3.RBAC", { stat_prefix: "tcp.", rules: one }),
      ),
      tcpProxy({ cluster }),
    ];
  const jwtRules = applying("RequestAuthentication").flatMap(({ spec }) => spec["jwtRules"] ?? []);
  const filters = [
    ...(jwtRules.length === 0 ? [] : [translateJwtRules(jwtRules)]),
    ...rules.map((one) => typed("filters.http.rbac.v3.RBAC", { rules: one })),
  ];
  const routes = [{ match: { prefix: "/" }, route: { cluster, timeout: "0s" } }];
  // Only Istio's gateways count trusted proxies.
  const hops = workload?.spec["numTrustedProxies"];
  return [
    connectionManager(resources, [{ name: "inbound", domains: ["*"], routes }], filters, {
      server_name: "istio-envoy",
      forward_client_cert_details: "APPEND_FORWARD",
      set_current_client_cert_details: { subject: true, uri: true, dns: true },
      ...(hops === undefined ? {} : { use_remote_address: true, xff_num_trusted_hops: hops }),
    }),
  ];
}

export function translateJwtRules(rules: readonly Json[]): Json {
  const names = rules.map((_, i) => ({ provider_name: `origins-${i}` }));
  const optional = names.map((name) => ({
    requires_any: { requirements: [name, { allow_missing: {} }] },
  }));
  const requires =
    rules.length === 1
      ? optional[0]
      : {
          requires_any: { requirements: [...names, { requires_all: { requirements: optional } }] },
        };
  const provider = (rule: Json): Json => ({
    issuer: rule["issuer"],
    audiences: rule["audiences"],
    forward: rule["forwardOriginalToken"],
    forward_payload_header: rule["outputPayloadToHeader"],
    payload_in_metadata: "payload",
    normalize_payload_in_metadata: {
      space_delimited_claims: ["permission", "scope", ...(rule["spaceDelimitedClaims"] ?? [])],
    },
    claim_to_headers: rule["outputClaimToHeaders"]?.map(({ header, claim }: Json) => ({
      header_name: header,
      claim_name: claim,
    })),
    from_headers: rule["fromHeaders"]?.map(({ name, prefix }: Json) => ({
      name,
      value_prefix: prefix,
    })),
    from_params: rule["fromParams"],
    from_cookies: rule["fromCookies"],
    local_jwks: { inline_string: rule["jwks"] },
  });
  return typed("filters.http.jwt_authn.v3.JwtAuthentication", {
    providers: Object.fromEntries(rules.map((rule, i) => [`origins-${i}`, provider(rule)])),
    rules: [{ match: { prefix: "/" }, requires }],
    bypass_cors_preflight: true,
  });
}

/** One attribute of a rule, with the values that it must have and must not have. */
interface Condition {
  readonly key: string;
  readonly values?: readonly string[];
  readonly notValues?: readonly string[];
}

/** The attribute that each field of `from` and `to` tests. */
const KEYS: Json = {
  principals: "source.principal",
  namespaces: "source.namespace",
  serviceAccounts: "source.serviceAccount",
  trustDomains: "source.trustDomain",
  requestPrincipals: "request.auth.principal",
  ipBlocks: "source.ip",
  remoteIpBlocks: "remote.ip",
  ports: "destination.port",
  hosts: "request.host",
  methods: "request.method",
  paths: "request.path",
};

const conditionsOf = (fields: Json): Condition[] =>
  Object.entries(fields).map(([field, values]) => {
    const positive = field.replace(/^not(.)/, (_, first: string) => first.toLowerCase());
    return { key: KEYS[positive], [positive === field ? "values" : "notValues"]: values };
  });

export function translatePolicies(
  policies: readonly Pick<Resource, "spec" | "namespace">[],
  action: string,
  isHttp: boolean,
): Json {
  const translated = policies.flatMap(({ spec, namespace }) =>
    ((spec["rules"] ?? []) as Json[]).flatMap(
      (rule) => translateRule(rule, namespace, action, isHttp) ?? [],
    ),
  );
  return {
    action,
    policies: Object.fromEntries(translated.map((policy, i) => [`rule-${i}`, policy])),
  };
}

/** On a TCP port, an ALLOW rule with HTTP attributes is dropped, and a DENY rule loses those attributes. */
function translateRule(
  rule: Json,
  namespace: string,
  action: string,
  isHttp: boolean,
): Json | undefined {
  const when: Condition[] = rule["when"] ?? [];
  const isPermission = ({ key }: Condition): boolean => /^(destination|connection)\./.test(key);
  const alternatives = (list: Json[] = [], field: string, shared: Condition[]): Condition[][] =>
    (list.length === 0 ? [{}] : list).map((one: Json) => [
      ...conditionsOf(one[field] ?? {}),
      ...shared,
    ]);
  const to = alternatives(rule["to"], "operation", when.filter(isPermission));
  const from = alternatives(
    rule["from"],
    "source",
    when.filter((one) => !isPermission(one)),
  );
  const isUsable = ({ key }: Condition): boolean => isHttp || !key.startsWith("request.");
  if (action === "ALLOW" && ![...to, ...from].flat().every(isUsable)) return undefined;
  const all = (conditions: Condition[], plural: "rules" | "ids"): Json => {
    const anyOf = (key: string, values: readonly string[]): Json => ({
      [`or_${plural}`]: { [plural]: values.map((value) => matcherOf(key, value, namespace)) },
    });
    const parts = conditions
      .filter(isUsable)
      .flatMap(({ key, values = [], notValues = [] }) => [
        ...(values.length === 0 ? [] : [anyOf(key, values)]),
        ...(notValues.length === 0
          ? []
          : [{ [`not_${plural.slice(0, -1)}`]: anyOf(key, notValues) }]),
      ]);
    return { [`and_${plural}`]: { [plural]: parts.length === 0 ? [{ any: true }] : parts } };
  };
  return {
    permissions: to.map((one) => all(one, "rules")),
    principals: from.map((one) => all(one, "ids")),
  };
}

const quoted = (text: string): string => text.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");
const regex = (pattern: string): Json => ({ safe_regex: { regex: pattern } });
const identity = (matcher: Json): Json => ({ authenticated: { principal_name: matcher } });

function wildcard(value: string, prefix = ""): Json {
  if (value === "*") return regex(".+");
  if (value.startsWith("*"))
    return prefix ? regex(`${prefix}.*${quoted(value.slice(1))}`) : { suffix: value.slice(1) };
  return value.endsWith("*") ? { prefix: prefix + value.slice(0, -1) } : { exact: prefix + value };
}

const header = (name: string, value: string, ignoresCase = false): Json => ({
  header:
    value === "*"
      ? { name, present_match: true }
      : { name, string_match: { ...wildcard(value), ignore_case: ignoresCase } },
});

const claim = (path: readonly string[], value: Json): Json => ({
  metadata: {
    filter: "envoy.filters.http.jwt_authn",
    path: ["payload", ...path].map((key) => ({ key })),
    value,
  },
});

function claimOrElement(path: readonly string[], value: string): Json {
  const text = { string_match: wildcard(value) };
  return claim(path, { or_match: { value_matchers: [{ list_match: { one_of: text } }, text] } });
}

function requestPrincipal(value: string): Json {
  const slash = value.lastIndexOf("/");
  let [issuer, subject] =
    slash < 0
      ? [{ exact: value }, { exact: "" }]
      : ([{ exact: value.slice(0, slash) }, { exact: value.slice(slash + 1) }] as Json[]);
  if (value.startsWith("*"))
    [issuer, subject] =
      slash < 0 ? [wildcard("*"), wildcard(value)] : [wildcard(value.slice(0, slash)), subject];
  else if (value.endsWith("*"))
    [issuer, subject] =
      slash < 0 ? [wildcard(value), wildcard("*")] : [issuer, wildcard(value.slice(slash + 1))];
  return {
    and_ids: {
      ids: [claim(["iss"], { string_match: issuer }), claim(["sub"], { string_match: subject })],
    },
  };
}

/** `cluster.local`, and a prefix of the mesh's trust domain, stand for that trust domain. */
function inTrustDomain(principal: string): string {
  const [domain = "", ...rest] = principal.split("/");
  const isOwn =
    domain === "cluster.local" ||
    (/.\*$/.test(domain) && TRUST_DOMAIN.startsWith(domain.slice(0, -1)));
  return rest.length === 4 && isOwn ? [TRUST_DOMAIN, ...rest].join("/") : principal;
}

function pathMatcher(value: string): Json {
  if (!/\{\*\*?\}/.test(value)) return { url_path: { path: wildcard(value) } };
  const template = { path_template: value.replace(/\{(\*\*?)\}/g, "$1") };
  return { uri_template: typed("path.match.uri_template.v3.UriTemplateMatchConfig", template) };
}

const MATCHERS: {
  readonly [key: string]: (value: string, names: string[], namespace: string) => Json;
} = {
  "source.principal": (value) => identity(wildcard(inTrustDomain(value), "spiffe://")),
  "source.namespace": (value) =>
    identity(regex(`.*/ns/${value.split("*").map(quoted).join(".*")}/.*`)),
  "source.trustDomain": (value) => {
    if (value === "*") return identity({ prefix: "spiffe://" });
    if (!value.includes("*")) return identity({ prefix: `spiffe://${value}/` });
    return identity(regex(`spiffe://${value.split("*").map(quoted).join("[^/]*")}/.*`));
  },
  "source.serviceAccount": (value, _, namespace) => {
    const [account = "", own = namespace] = value.split("/").reverse();
    return identity(regex(`spiffe://.+/ns/${quoted(own)}/(.+/|)sa/${quoted(account)}(/.+)?`));
  },
  "source.ip": (value) => ({ direct_remote_ip: cidr(onLoopback(value)) }),
  "remote.ip": (value) => ({ remote_ip: cidr(value) }),
  "destination.ip": (value) => ({ destination_ip: cidr(value) }),
  "destination.port": (value) => ({ destination_port: Number(value) }),
  "connection.sni": (value) => ({ requested_server_name: wildcard(value) }),
  "request.host": (value) => header(":authority", value, true),
  "request.method": (value) => header(":method", value),
  "request.path": pathMatcher,
  "request.headers": (value, [name = ""]) => header(name, value),
  "request.auth.principal": requestPrincipal,
  "request.auth.audiences": (value) => claimOrElement(["aud"], value),
  "request.auth.presenter": (value) => claimOrElement(["azp"], value),
  "request.auth.claims": (value, names) => claimOrElement(names, value),
};

function matcherOf(key: string, value: string, namespace: string): Json {
  const matcher = MATCHERS[key.replace(/\[.*/, "")];
  if (matcher === undefined) throw new Error(`the translator does not support ${key}`);
  return matcher(
    value,
    [...key.matchAll(/\[(.*?)\]/g)].map(([, name = ""]) => name),
    namespace,
  );
}
