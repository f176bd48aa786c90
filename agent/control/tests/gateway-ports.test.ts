// Tests that gateway ports cannot collide with the agent's own ports.
import { expect, test } from "bun:test";
import {
  GOSSIP_PORT,
  MESH_PORT,
  METRICS_PORT,
  OUTBOUND_PORT_FIRST,
  OUTBOUND_PORT_LAST,
} from "#agent/api/schema/constants.ts";
import { gatewayPort } from "#agent/api/schema/gateway-port.ts";
import {
  CONTAINER_PORT,
  DNS_PORT,
  HOST_LISTENER_PORT,
  INBOUND_PORT,
} from "#agent/control/state/options.ts";

test("no gateway shares a port with the agent that serves it", () => {
  const own = [HOST_LISTENER_PORT, INBOUND_PORT, CONTAINER_PORT, DNS_PORT, MESH_PORT];
  const outbound = [OUTBOUND_PORT_FIRST, OUTBOUND_PORT_LAST];
  for (const port of [...own, ...outbound, METRICS_PORT, GOSSIP_PORT])
    expect([port, gatewayPort.safeParse(port).success]).toEqual([port, false]);
  // Ports of Istio's own gateways, and ports just outside the outbound range.
  for (const port of [
    80,
    443,
    8443,
    15_021,
    15_443,
    OUTBOUND_PORT_FIRST - 1,
    OUTBOUND_PORT_LAST + 3,
  ])
    expect([port, gatewayPort.safeParse(port).success]).toEqual([port, true]);
});
