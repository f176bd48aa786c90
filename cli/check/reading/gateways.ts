// Tests whether this host can connect to the gateways of other networks.
import { connect } from "node:net";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** Only this many gateways are tested, as a sample. */
const GATEWAYS_MAX = 16;

export interface GatewayFacts extends GatewayAddress {
  readonly isReachable: boolean;
}

export function readGateways(
  snapshot: Snapshot | undefined,
  withinMs: number,
): Promise<readonly GatewayFacts[]> {
  const found = new Map<string, GatewayAddress>();
  for (const { mesh } of snapshot?.endpoints ?? [])
    for (const one of mesh?.gateways ?? []) found.set(`${one.address} ${one.port}`, one);
  const sample = [...found.values()].slice(0, GATEWAYS_MAX);
  return Promise.all(
    sample.map(async (one) => ({ ...one, isReachable: await takesConnections(one, withinMs) })),
  );
}

const takesConnections = ({ address, port }: GatewayAddress, withinMs: number): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = connect({ host: address, port });
    const over = (isReachable: boolean): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(isReachable);
    };
    const timer = setTimeout(() => over(false), withinMs);
    socket.once("connect", () => over(true));
    socket.once("error", () => over(false));
  });
