// Sends calls through a destination's agent and through a destination's Envoy sidecar. The
// workload is that of test/decisions. Envoy gets real client certificates. The agent's data path
// runs in memory, where a client can have any address.
import type { Socket } from "node:net";
import { connect as connectTls, createSecureContext, type SecureContext } from "node:tls";
import {
  ADDRESS,
  callerOf,
  completed,
  DecisionHost,
  resourcesOf,
} from "#test/support/policy/decision-host.ts";
import { Apps } from "./apps.ts";
import { bare, type Call, type Outcome, type Scenario } from "./call.ts";
import { bytesOf, resultOf } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { documentOf, envoyFilter, mergePatch, readDocuments } from "./documents.ts";
import { type Json, onLoopback, staticCluster, typed } from "./envoy-config.ts";
import { readMessage, withoutResponse } from "./http1-text.ts";
import type { Istio } from "./istio.ts";
import type { Node } from "./istiod/bootstrap.ts";
import { ca, issue } from "./istiod/certificates.ts";
import { applyTo, callThrough, type RunningProxy } from "./running-proxy.ts";

export const APP = { service: "server", version: "v1", port: 0 };

const contexts = new Map<string, SecureContext>();
async function clientContextOf(identity: string): Promise<SecureContext> {
  const known = contexts.get(identity);
  if (known !== undefined) return known;
  const { certificates, keyPem } = await issue(identity);
  const context = createSecureContext({ cert: certificates[0], key: keyPem, ca: ca.pem });
  contexts.set(identity, context);
  return context;
}

/** Starts mTLS on the socket, unless the call's client has no identity. */
export async function authenticate(
  socket: Socket,
  { caller }: Call,
  servername: string,
  alpn: string,
): Promise<Socket> {
  const { identity } = callerOf(caller);
  if (identity === undefined) return socket;
  const secureContext = await clientContextOf(identity);
  return connectTls({
    socket,
    servername,
    secureContext,
    ALPNProtocols: [alpn],
    rejectUnauthorized: false,
  });
}

/** Declares a Workload's ports to Istio, and leads each to the app of its protocol. */
function workloadDocuments(node: Node, spec: Json, appPorts: ReadonlyMap<string, number>): Json[] {
  const ports: Json[] = spec["services"].flatMap((service: Json) => service["ports"]);
  const patches = ports.map(({ port, targetPort = port, protocol }) => {
    const name = `inbound|${targetPort}||`;
    const { load_assignment } = staticCluster(name, [appPorts.get(protocol) ?? 0]);
    return mergePatch(
      "CLUSTER",
      { cluster: { name } },
      { type: "STATIC", lb_policy: "RANDOM", load_assignment },
    );
  });
  // Without a patch, only Istio's gateways count trusted proxies.
  if (spec["numTrustedProxies"] !== undefined) {
    const manager = typed("filters.network.http_connection_manager.v3.HttpConnectionManager", {
      use_remote_address: true,
      xff_num_trusted_hops: spec["numTrustedProxies"],
    });
    const listener = { filterChain: { filter: { name: manager["name"] } } };
    patches.push(mergePatch("NETWORK_FILTER", { listener }, manager));
  }
  const service = documentOf("ServiceEntry", `${node.namespace}/workload`, {
    hosts: ["workload.test"],
    location: "MESH_INTERNAL",
    resolution: "STATIC",
    ports: ports.map(({ port, ...rest }) => ({ number: port, name: `port-${port}`, ...rest })),
    endpoints: [{ address: ADDRESS, labels: node.labels }],
  });
  return [service, envoyFilter("inbound-apps", patches)];
}

/** Moves the direct source addresses in policies to loopback, where the clients are. */
const withLoopbackSources = (documents: readonly Json[]): Json[] =>
  JSON.parse(JSON.stringify(documents), function (this: Json, field, value) {
    const isSource = /^(ip|notIp)Blocks$/.test(field) || this["key"] === "source.ip";
    return isSource && Array.isArray(value) ? value.map(onLoopback) : value;
  });

export async function startSidecar(istio: Istio, { validates = true } = {}): Promise<RunningProxy> {
  const apps = new Apps();
  const appPorts = new Map<string, number>();
  for (const protocol of ["HTTP", "TCP", "TLS"])
    appPorts.set(protocol, await apps.listen({ ...APP, protocol }));
  let node: Node;
  return {
    apps,
    async apply({ yaml }) {
      // Istio has no such mode.
      const text = (await completed(yaml)).replace("normalization: STRICT", "normalization: BASE");
      const documents = withLoopbackSources(readDocuments(text));
      const { metadata, spec } = documents.find(({ kind }) => kind === "Workload") ?? {};
      node = { namespace: metadata.namespace, labels: metadata.labels ?? {}, address: ADDRESS };
      await istio.apply([...workloadDocuments(node, spec, appPorts), ...documents], [node], {
        validates,
      });
    },
    async connect(call) {
      const { address } = callerOf(call.caller);
      const socket = await istio
        .envoyOf(node)
        .connect("virtualInbound", address, ADDRESS, call.port);
      const alpn = call.protocol === "HTTP/1.1" ? "istio-http/1.1" : "istio";
      return authenticate(socket, call, `outbound_.${call.port}_._.workload.test`, alpn);
    },
    [Symbol.dispose]: () => apps.close(),
  };
}

async function callAgent(host: DecisionHost, call: Call): Promise<Outcome> {
  const isHttp = call.protocol === "HTTP/1.1";
  const { client, app } = await host.send(call.caller, call.port, bytesOf(call), isHttp);
  const request = isHttp ? readMessage(app)?.message : app && bare(call.protocol);
  return {
    ...(resultOf(call, client.text) ?? withoutResponse(client.closed ? "closed" : "nothing")),
    requests: request
      ? [{ ...request, destination: `${APP.service}:${APP.port}`, version: APP.version }]
      : [],
  };
}

export async function compareInbound(
  istio: Istio,
  scenarios: readonly Scenario[],
): Promise<Comparison[]> {
  using sidecar = await startSidecar(istio, { validates: false });
  const comparisons: Comparison[] = [];
  for (const scenario of scenarios) {
    const { yaml, calls } = scenario;
    await applyTo(sidecar, scenario);
    const host = new DecisionHost(await resourcesOf(yaml));
    for (const call of calls) {
      const envoy = await callThrough(sidecar, call);
      comparisons.push({
        direction: "inbound",
        yaml,
        call,
        ours: await callAgent(host, call),
        envoy,
      });
    }
  }
  return comparisons;
}
