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
import { type Istio, sharedCluster } from "#test/differential/istio.ts";
import { ca } from "#test/differential/istiod/certificates.ts";
import { compareProxies, type RunningProxy } from "#test/differential/running-proxy.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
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
const documentsOf = ({ yaml }: Scenario, directory: string): Json[] =>
  readDocuments(GATEWAY_WORKLOAD + yaml.replaceAll("CREDENTIAL", `${directory}/edge`));

async function startAgent(): Promise<RunningProxy> {
  const { apps, services } = await startApps();
  const gateway = await RealGateway.start();
  await gateway.addCredential("edge", "edge.test");
  return {
    apps,
    apply: (scenario) =>
      gateway.useResources(
        parseWithAges([...services, ...documentsOf(scenario, gateway.directory)]),
      ),
    connect: async (call) => secured(await dial(call.port), call),
    [Symbol.dispose]() {
      gateway.use(""); // Releases the ports, which a stopped loop would leave open.
      gateway.stop();
      apps.close();
      if (gateway.bugs.length > 0) throw gateway.bugs[0];
    },
  };
}

async function startEnvoy(istio: Istio): Promise<RunningProxy> {
  const { apps, services } = await startApps();
  const directory = `${(await sharedCluster()).api.machine.directory}/${crypto.randomUUID()}`;
  await writeCredential(directory, "edge", ca, ["edge.test"]);
  return {
    apps,
    apply: (scenario) => istio.apply([...services, ...documentsOf(scenario, directory)], [NODE]),
    async connect(call) {
      const listener = `127.0.0.1_${call.port}`;
      return secured(
        await istio.envoyOf(NODE).connect(listener, "127.0.0.1", "127.0.0.1", call.port),
        call,
      );
    },
    [Symbol.dispose]: () => apps.close(),
  };
}

export const compareGateways = (
  istio: Istio,
  scenarios: readonly Scenario[],
): Promise<Comparison[]> =>
  compareProxies("gateway", scenarios, startAgent, () => startEnvoy(istio));
