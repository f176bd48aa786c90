// Sends calls to one workload through its agent and through its sidecar. Unlike in inbound.ts, the
// agent has real sockets and real mTLS. Both can call the authorizer of Istio's own tests, as `gate.test`.

import { readFileSync } from "node:fs";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { bodyLimitFilter } from "#agent/proxy/filters/body-limit/filter.ts";
import { bodyLimit, rls } from "#agent/proxy/filters/chain.ts";
import { installCompression } from "#agent/proxy/filters/compression/filter.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { rlsFilter } from "#agent/proxy/filters/rls/filter.ts";
import { ALPN_HTTP, ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { Apps } from "#test/differential/apps.ts";
import type { Scenario } from "#test/differential/call.ts";
import { dial } from "#test/differential/client.ts";
import type { Comparison } from "#test/differential/compare.ts";
import { loopbackService, parseWithAges, readDocuments } from "#test/differential/documents.ts";
import { APP, authenticate, startSidecar } from "#test/differential/inbound.ts";
import type { Istio } from "#test/differential/istio.ts";
import { ca, SERVER_LEAF } from "#test/differential/istiod/certificates.ts";
import { compareProxies, type RunningProxy } from "#test/differential/running-proxy.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { compileFor } from "#test/support/gateway/gateway-mesh.ts";
import { onLoopback, untilStarted } from "#test/support/istio/machine.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { callerOf, completed } from "#test/support/policy/decision-host.ts";

/** A call has the `targetPort`. */
export const HTTP_PORT = { port: 8080, targetPort: await freePort(), protocol: "HTTP" };
export const TCP_PORT = { port: 7070, targetPort: await freePort(), protocol: "TCP" };
export const PORTS = [HTTP_PORT, TCP_PORT];
/** The ports of `gate.test`. The last refuses connections. */
export const GATE = { http: 80, grpc: 81, closed: 82 };

const WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: server, namespace: default, labels: { app: server, version: v1 } }
spec:
  hosts: [vm]
  serviceAccount: server
  process: { user: server }
  services: [{ name: server, ports: ${JSON.stringify(PORTS)} }]`;

const snapshotOf = (yaml: string) =>
  compileFor("vm", { vm: "127.0.0.1" }, parseWithAges(readDocuments(yaml))).snapshot;

/** Turns the documents that Istio gets into those for the agent. */
type Translate = (yaml: string) => Promise<string>;

async function startAgent(translate: Translate): Promise<RunningProxy> {
  const apps = new Apps();
  const bugs: unknown[] = [];
  const loop = new Loop();
  const runtime = await sandboxRuntime(loop.wheel, []);
  await loop.start();
  const real = realPlane(loop, "vm", {}, (bug) => bugs.push(bug));
  installPlugins(real.plane, runtime);
  installCompression(real.plane, CONTENT_ENCODERS);
  bodyLimit.install(real.plane, bodyLimitFilter);
  rls.install(real.plane, rlsFilter);
  const meshPort = real.listenMesh({ identities: [SERVER_LEAF], trustBundle: [ca.anchor] });
  const redirected = new Map<number, number>();
  for (const { targetPort, protocol } of PORTS) {
    await apps.listen({ ...APP, protocol }, targetPort);
    redirected.set(targetPort, real.listen("inbound", { address: "127.0.0.1", port: targetPort }));
  }
  return {
    apps,
    async apply({ yaml }) {
      real.plane.swap(snapshotOf(await translate(await completed(yaml))));
    },
    async connect(call) {
      const { identity, address } = callerOf(call.caller);
      if (identity === undefined) return dial(redirected.get(call.port) ?? 0, "", address);
      const isHttp = call.port === HTTP_PORT.targetPort;
      const name = writeServerName({
        port: call.port,
        service: "server",
        workload: "server",
        namespace: "default",
      });
      return authenticate(
        await dial(meshPort, "", address),
        call,
        name,
        isHttp ? ALPN_HTTP : ALPN_OPAQUE,
      );
    },
    [Symbol.dispose]() {
      loop.stop();
      apps.close();
      if (bugs.length > 0) throw bugs[0];
    },
  };
}

export async function compareWorkloads(
  istio: Istio,
  scenarios: readonly Scenario[],
  translate: Translate = async (yaml) => yaml,
): Promise<Comparison[]> {
  const machine = onLoopback();
  await using _ = { [Symbol.asyncDispose]: machine.down };
  const httpPort = await freePort();
  const grpcPort = await freePort();
  const command = [
    process.env["IRONMESH_AUTHORITY"] ?? "",
    `-http=${httpPort}`,
    `-grpc=${grpcPort}`,
  ];
  const log = `${machine.directory}/authorizer.log`;
  await untilStarted(machine.spawn(command, "authorizer"), log, async () =>
    /server at.*server at/s.test(readFileSync(log, "utf8")),
  );
  const gate = loopbackService("gate", [
    [GATE.http, "HTTP", httpPort],
    [GATE.grpc, "GRPC", grpcPort],
    [GATE.closed, "GRPC", await freePort()],
  ]);
  const complete = scenarios.map(({ yaml, calls }) => ({
    yaml: [WORKLOAD, JSON.stringify(gate), yaml].join("\n---\n"),
    calls,
  }));
  return await compareProxies(
    "inbound",
    complete,
    () => startAgent(translate),
    () => startSidecar(istio),
  );
}

/** The agent accepts mTLS in every mode, so only its snapshot shows DISABLE. */
export function sendsMtlsToDisabledPort({ yaml, call }: Comparison): boolean {
  if (!yaml.includes("PeerAuthentication") || callerOf(call.caller).identity === undefined)
    return false;
  const { ports = [] } = snapshotOf(yaml).workloads[0] ?? {};
  return ports.some(({ appPort, mtls }) => appPort === call.port && mtls === "disable");
}
