// Sends calls through the agent's gateway and through Istio's, to the services `app0.test` and so on.
import type { Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { Apps } from "#test/differential/apps.ts";
import type { Call, Scenario } from "#test/differential/call.ts";
import { dial } from "#test/differential/client.ts";
import type { Comparison } from "#test/differential/compare.ts";
import {
  loopbackService,
  parseWithAges,
  ROOT_NAMESPACE,
  readDocuments,
} from "#test/differential/documents.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import type { Istio } from "#test/differential/istio.ts";
import { compareProxies, type RunningProxy } from "#test/differential/running-proxy.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { GATEWAY_WORKLOAD } from "#test/support/gateway/gateway-mesh.ts";
import { RealGateway } from "#test/support/gateway/real-gateway.ts";

export const APP_COUNT = 4;
export const NODE = {
  namespace: ROOT_NAMESPACE,
  labels: { istio: "ingressgateway" },
  isGateway: true,
} as const;
export const PORTS = {
  HTTP: await freePort(),
  HTTPS: await freePort(),
  TLS: await freePort(),
  TCP: await freePort(),
};

async function startApps(): Promise<{ apps: Apps; services: Json[] }> {
  const apps = new Apps();
  const services: Json[] = [];
  for (let i = 0; i < APP_COUNT; i++) {
    const service = `app${i}`;
    const listen = async (port: number, protocol: string) =>
      [port, protocol, await apps.listen({ service, version: "v1", port, protocol })] as const;
    services.push(loopbackService(service, [await listen(80, "HTTP"), await listen(7070, "TCP")]));
  }
  return { apps, services };
}

/** The call's `service` is its server name. */
const secured = (socket: Socket, { port, protocol, service }: Call): Socket =>
  port === PORTS.HTTPS && protocol !== "TLS"
    ? connectTls({ socket, servername: service, rejectUnauthorized: false })
    : socket;

/** In the resources, `CREDENTIAL` stands for a directory with `tls.crt` and `tls.key`. */
export async function compareGateways(
  istio: Istio,
  scenarios: readonly Scenario[],
): Promise<Comparison[]> {
  const gateway = await RealGateway.start();
  await gateway.addCredential("edge", "edge.test");
  const read = (yaml: string) =>
    readDocuments(GATEWAY_WORKLOAD + yaml.replaceAll("CREDENTIAL", `${gateway.directory}/edge`));
  const ours = await startApps();
  using agent: RunningProxy = {
    apps: ours.apps,
    apply: ({ yaml }) => gateway.useResources(parseWithAges([...ours.services, ...read(yaml)])),
    connect: async (call) => secured(await dial(call.port), call),
    [Symbol.dispose]() {
      gateway.stop();
      ours.apps.close();
      if (gateway.bugs.length > 0) throw gateway.bugs[0];
    },
  };
  const theirs = await startApps();
  using envoy: RunningProxy = {
    apps: theirs.apps,
    apply: ({ yaml }) => istio.apply([...theirs.services, ...read(yaml)], [NODE]),
    async connect(call) {
      const listener = `127.0.0.1_${call.port}`;
      return secured(
        await istio.envoyOf(NODE).connect(listener, "127.0.0.1", "127.0.0.1", call.port),
        call,
      );
    },
    [Symbol.dispose]: () => theirs.apps.close(),
  };
  return await compareProxies("gateway", scenarios, agent, envoy);
}
