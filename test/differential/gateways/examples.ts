// One scenario for each listed difference of gateways, under its title. The generator avoids most of them.
// Routes and policies on x-forwarded-for follow, which must not differ.
import type { Call, Field, Scenario } from "#test/differential/call.ts";
import { documentOf, writeDocuments } from "#test/differential/documents.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import { NODE } from "./proxies.ts";
import { callTo, routeTo, serverOf } from "./resources.ts";

const example = (call: Call, servers: readonly Json[], ...specs: Json[]): Scenario => ({
  yaml: writeDocuments([
    documentOf("Gateway", "edge", { selector: NODE.labels, servers }),
    ...specs.map((spec, age) =>
      documentOf(
        "VirtualService",
        `site-${age}`,
        { hosts: ["b.example"], gateways: ["edge"], ...spec },
        age,
      ),
    ),
  ]),
  calls: [call],
});

const http = [{ route: routeTo(0, "HTTP") }];
const route = routeTo(0, "TCP");

const SENT_ADDRESSES = [[], ["203.0.113.9"], ["198.51.100.1", "203.0.113.9"]];

function forwardedCall(title: string, sent: readonly string[]): Call {
  const call = callTo(title, "HTTP", "b.example");
  const fields = [...call.request.fields, ...sent.map((one): Field => ["x-forwarded-for", one])];
  return { ...call, request: { ...call.request, fields } };
}

function routeByForwardedFor(sent: readonly string[]): Scenario {
  const matches = [{ exact: "203.0.113.9" }, { prefix: "203.0.113.9," }, { regex: "[0-9.]+" }];
  const rules = matches.map((match, i) => ({
    match: [{ headers: { "x-forwarded-for": match } }],
    directResponse: { status: 410 + i },
  }));
  return example(forwardedCall("A route on x-forwarded-for", sent), [serverOf("HTTP", ["*"])], {
    http: [...rules, ...http],
  });
}

function denyByForwardedFor(value: string): Scenario {
  const calls = SENT_ADDRESSES.map((sent) => forwardedCall("A policy on x-forwarded-for", sent));
  const { yaml } = example(calls[0] as Call, [serverOf("HTTP", ["*"])], { http });
  const policy = documentOf("AuthorizationPolicy", `${NODE.namespace}/by-header`, {
    selector: { matchLabels: NODE.labels },
    action: "DENY",
    rules: [{ when: [{ key: "request.headers[x-forwarded-for]", values: [value] }] }],
  });
  return { yaml: `${yaml}\n---\n${writeDocuments([policy])}`, calls };
}

export const GATEWAY_EXAMPLES: readonly Scenario[] = [
  example(
    callTo("Order of exported VirtualServices", "HTTP", "b.example"),
    [serverOf("HTTP", ["*"])],
    { http },
    { exportTo: [NODE.namespace], http: [{ directResponse: { status: 418 } }] },
  ),
  example(
    { ...callTo("Host of another TLS server", "HTTPS", "b.example"), service: "a.example" },
    [serverOf("HTTPS", ["a.example"]), serverOf("HTTPS", ["b.example"], 1)],
    { http },
  ),
  example(
    callTo("TLS servers that share a host", "HTTPS", "b.example"),
    [serverOf("HTTPS", ["a.example"]), serverOf("HTTPS", ["a.example", "b.example"], 1)],
    { http },
  ),
  example(
    callTo("TCP servers that share a port", "TCP", ""),
    [serverOf("TCP", ["a.example"]), serverOf("TCP", ["b.example"], 1)],
    { tcp: [{ route }] },
  ),
  example(
    callTo("Hosts of a passthrough server", "TLS", "b.example"),
    [serverOf("TLS", ["a.example"])],
    { hosts: ["*.example"], tls: [{ match: [{ sniHosts: ["*.example"] }], route }] },
  ),
  example(callTo("Source of a TCP or TLS rule", "TCP", ""), [serverOf("TCP", ["*"])], {
    tcp: [{ match: [{ sourceLabels: { istio: "other" } }], route }],
  }),
  example(
    callTo("Redirect of a host without routes", "HTTP", "a.example"),
    [{ ...serverOf("HTTP", ["default/a.example"]), tls: { httpsRedirect: true } }],
    { http },
  ),
  ...SENT_ADDRESSES.map(routeByForwardedFor),
  // No value names the client, because Envoy replaces a loopback address with the host's own.
  ...["203.0.113.9", "203.0.113.9,*", "*"].map(denyByForwardedFor),
];
