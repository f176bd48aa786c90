// A gateway port on a host of MeshFixture. It routes requests for any host to the fixture's
// service.
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";
import { gatewayPort } from "#agent/policy/gateway-ports.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { TerminateTls } from "#agent/proxy/context/proxy-context.ts";
import { serveGateway } from "#agent/proxy/gateway/gateway.ts";
import { forwardRoute, type Host, workload } from "#test/support/mesh/mesh-fixture.ts";

const PORT = 80;
const SETTINGS = { is: "agent" } as const;

export const GATEWAY: Pick<Snapshot, "workloads" | "gateways"> = {
  workloads: [workload("client", { selector: SETTINGS })],
  gateways: [
    {
      listeners: [],
      workload: 0,
      at: { ...gatewayPort(PORT, SETTINGS), protocol: "http" },
      serves: { is: "http", hosts: [{ names: ["*"], routes: [forwardRoute()] }] },
    },
  ],
};

const noTls: TerminateTls = () => {
  throw new Error("the port speaks no TLS");
};

/**
 * Connects an external client to `port` of the host. Returns the client's end of the connection.
 */
export function enterGateway(
  { network, plane }: Host,
  handler: StreamHandler,
  {
    address = "10.0.0.7",
    port = PORT,
    bind = undefined as string | undefined,
    endTls = noTls,
    member = undefined as string | undefined,
  } = {},
): Stream {
  const [gatewayEnd, clientEnd] = network.accept(handler, { address });
  const listenAddress = { address: bind, port };
  plane.accept.gateway(gatewayEnd, (view) =>
    serveGateway(plane, view, { listenAddress, member }, gatewayEnd, endTls),
  );
  return clientEnd;
}
