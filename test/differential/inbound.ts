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
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { Apps } from "./apps.ts";
import { bare, type Call, type Outcome, type Scenario } from "./call.ts";
import { bytesOf, resultOf, send } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { Envoy } from "./envoy.ts";
import { readMessage, withoutResponse } from "./http1-text.ts";
import { inboundFilters } from "./istio/inbound.ts";
import { any, type Json, readResources, staticCluster, typed } from "./istio/xds.ts";

const SERVER = "spiffe://mesh/ns/default/sa/server";
const APP = { service: "server", version: "v1", port: 0 };

const ca = testCa();
const leafOf = async (identity: string) => testLeaf(await ca, [identity], 86_400_000);

const contexts = new Map<string, SecureContext>();
async function clientContextOf(identity: string): Promise<SecureContext> {
  const known = contexts.get(identity);
  if (known !== undefined) return known;
  const { certificates, keyPem } = await leafOf(identity);
  const context = createSecureContext({ cert: certificates[0], key: keyPem, ca: (await ca).pem });
  contexts.set(identity, context);
  return context;
}

async function mutualTls(): Promise<Json> {
  const { certificates, keyPem } = await leafOf(SERVER);
  const typed_config = any("transport_sockets.tls.v3.DownstreamTlsContext", {
    require_client_certificate: true,
    common_tls_context: {
      tls_certificates: [
        {
          certificate_chain: { inline_string: certificates[0] },
          private_key: { inline_string: keyPem },
        },
      ],
      validation_context: { trusted_ca: { inline_string: (await ca).pem } },
    },
  });
  return { name: "envoy.transport_sockets.tls", typed_config };
}

const isMutual = ({ caller }: Call): boolean => callerOf(caller).identity !== undefined;
const listenerOf = (call: Call): string => `${call.protocol} ${isMutual(call)}`;

async function startEnvoy(scenarios: readonly Scenario[], apps: Apps): Promise<Envoy> {
  const clusters = await Promise.all(
    ["HTTP/1.1", "TCP", "TLS"].map(async (name) =>
      staticCluster(name, [await apps.listen({ ...APP, protocol: name.replace("/1.1", "") })]),
    ),
  );
  const tls = await mutualTls();
  const listeners: Json[] = [];
  for (const [i, { yaml, calls }] of scenarios.entries()) {
    const resources = readResources(await completed(yaml));
    for (const [name, call] of new Map(calls.map((one) => [listenerOf(one), one]))) {
      const filters = inboundFilters(resources, call.protocol === "HTTP/1.1", call.protocol);
      listeners.push({
        name: `${i} ${name}`,
        listener_filters: [typed("filters.listener.tls_inspector.v3.TlsInspector")],
        filter_chains: [{ filters, transport_socket: isMutual(call) ? tls : undefined }],
      });
    }
  }
  return Envoy.start(listeners, clusters);
}

async function connectToEnvoy(envoy: Envoy, scenario: number, call: Call): Promise<Socket> {
  const { identity, address } = callerOf(call.caller);
  const socket = await envoy.connect(
    `${scenario} ${listenerOf(call)}`,
    address,
    ADDRESS,
    call.port,
  );
  if (identity === undefined) return socket;
  const secureContext = await clientContextOf(identity);
  const servername = `outbound_.${call.port}_._.server.default.mesh`;
  return connectTls({ socket, servername, secureContext, rejectUnauthorized: false });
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

export async function compareInbound(scenarios: readonly Scenario[]): Promise<Comparison[]> {
  const apps = new Apps();
  using _ = { [Symbol.dispose]: () => apps.close() };
  using envoy = await startEnvoy(scenarios, apps);
  const comparisons: Comparison[] = [];
  for (const [i, { yaml, calls }] of scenarios.entries()) {
    const host = new DecisionHost(await resourcesOf(yaml));
    for (const given of calls) {
      const { call, requests } = apps.expect(given);
      const theirs = { ...(await send(await connectToEnvoy(envoy, i, call), call)), requests };
      comparisons.push({
        direction: "inbound",
        yaml,
        call: given,
        ours: await callAgent(host, given),
        envoy: theirs,
      });
    }
  }
  return comparisons;
}
