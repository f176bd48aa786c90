// Tests that `meshctl resource validate` accepts real-world Istio documents, unless Istio or Kubernetes
// rejects them too. Agents must be able to compile every accepted document.
import { expect, test } from "bun:test";
import type { Problem } from "#agent/base/result.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { USER_DOCUMENTS } from "#test/support/policy/user-documents.ts";

const UNKNOWN_FIELD = "Kubernetes has no such field: kubectl refuses it";

/**
 * Rejected documents, with the field paths that must be reported. Istio's validation or Kubernetes'
 * schemas reject each of them too.
 */
const REFUSED: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  "AuthorizationPolicy istio-system/my-app-pearltu-claims": {
    "spec.rules[0].when[0].key": "Istio: unknown attribute",
  },
  "AuthorizationPolicy ai-emberam/amberum-gateway-oceanle-fjordya": {
    "spec.rules[0].from[0].source": "Istio: `from.source` must not be empty",
  },
  "AuthorizationPolicy willowpe-tulipxe/allow-riverwi": {
    "spec.rules[0].when[0].notValues[0]": "Istio: empty value not allowed",
  },
  "DestinationRule ai-emberam/ai-riverde-dr": {
    "spec.trafficPolicy.connectionPool.tcp.keepAlive": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.consecutiveGatewayErrors": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.interval": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.baseEjectionTime": UNKNOWN_FIELD,
    "spec.portLevelSettings": UNKNOWN_FIELD,
  },
  "DestinationRule ai-emberam/northha-zebraum-dr": {
    "spec.trafficPolicy.connectionPool.tcp.keepAlive": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.consecutiveGatewayErrors": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.interval": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.baseEjectionTime": UNKNOWN_FIELD,
  },
  "DestinationRule ai-emberam/amberum-gateway-dr": {
    "spec.trafficPolicy.connectionPool.tcp.keepAlive": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.consecutiveGatewayErrors": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.interval": UNKNOWN_FIELD,
    "spec.trafficPolicy.connectionPool.http.baseEjectionTime": UNKNOWN_FIELD,
    "spec.portLevelSettings": UNKNOWN_FIELD,
  },
  "KubernetesGateway default/grovede-gateway": {
    "spec.listeners[0].allowedRoutes.namespaces.from": "Gateway API: All, Selector or Same",
  },
  "HTTPRoute havenbi-vistale/example-isletha": {
    "spec.rules[0].matches[0].path": UNKNOWN_FIELD,
    "spec.rules[0].matches[0].type": UNKNOWN_FIELD,
    "spec.rules[0].matches[0].value": UNKNOWN_FIELD,
  },
  "ServiceEntry default/fjordze": { apiVersion: "Istio has no version v1apha3" },
  "Telemetry default/amberam": Object.fromEntries(
    [
      "destination_address",
      "destination_port",
      "requested_server_name",
      "upstream_request_attempt_count",
    ].map((tag) => [
      `spec.metrics[0].overrides[0].tagOverrides.${tag}.value`,
      "Envoy: no such function or attribute, since the names in this document are anonymized",
    ]),
  ),
  "VirtualService willowpe-tulipxe/willowpe-tulipxe": {
    "spec.http[0].timeout": "Istio: duration must be greater than 1ms",
  },
  "VirtualService default/tulipbi": {
    "spec.http[0].route[0].destination.host": "Istio: domain name with an underscore",
  },
  "VirtualService default/quillha-rivervi-emberki": {
    "spec.tls[0].match[0].sniHosts": "Istio: TLS match must have at least one SNI host",
    "spec.tls[0].match[0].sni_hosts": UNKNOWN_FIELD,
  },
};

/** Warnings about valid documents: the field, and a part of the message. */
const WARNED: Readonly<Record<string, readonly [path: string, message: string]>> = {
  "DestinationRule xenonle-fjordtu/birchze-dr": [
    "spec.trafficPolicy.outlierDetection.consecutiveErrors",
    "is ignored, as in Istio",
  ],
  "DestinationRule xenonle-fjordtu/oceande-dr": [
    "spec.trafficPolicy.outlierDetection.consecutiveErrors",
    "is ignored, as in Istio",
  ],
  "Gateway istio-system/xenonum-umbratu-ingress": [
    "spec.servers[0].tls.cipherSuites",
    "has no effect",
  ],
  "ProxyConfig default/willowki-proxy-lemonxe": ["spec.environmentVariables", "is ignored"],
};
/** Each document is compiled alone, so its references are unresolved. */
const ALONE =
  /: there is none$|there is no such service|is not in the MeshConfig's `extensionProviders`/;

interface Validated {
  readonly isValid: boolean;
  readonly problems: readonly Problem[];
}

/** [path, reason] of each problem. */
async function validate(text: string): Promise<readonly (readonly [string, string])[]> {
  const { exitCode, out } = await meshctl(["resource", "validate", "-f", "-", "-o", "json"], {
    stdin: text,
  });
  const { isValid, problems }: Validated = JSON.parse(out);
  expect(isValid).toBe(exitCode === 0);
  expect(problems.some(({ severity }) => severity === "error")).toBe(!isValid);
  return problems.map(({ path, reason }) => [path, reason]);
}

test("each document is accepted, or rejected only for its listed reasons", async () => {
  expect(USER_DOCUMENTS).toHaveLength(264);
  for (const { title, text } of USER_DOCUMENTS) {
    const problems = await validate(text);
    const paths = problems.map(([path]) => path);
    const [warned, message = ""] = WARNED[title] ?? [];
    const expected = Object.keys(REFUSED[title] ?? {});
    expect([title, ...paths]).toEqual([title, ...(warned === undefined ? expected : [warned])]);
    if (warned !== undefined) expect(problems[0]?.[1]).toContain(message);
  }
});

test("agents compile each accepted document and warn only about unresolved references", () => {
  const others = USER_DOCUMENTS.filter(({ title, text }) => !(title in REFUSED || title in WARNED));
  for (const { title, text } of others) {
    const unexpected = compileDocuments(text).problems.filter(({ reason }) => !ALONE.test(reason));
    expect([title, ...unexpected]).toEqual([title]);
  }
});
