// Tests whether this host can connect to the gateways of other networks.
import { connect } from "node:net";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** Only this many gateways are tested, as a sample, and as many for each partner. */
const GATEWAYS_MAX = 16;

export interface GatewayFacts extends GatewayAddress {
  readonly isReachable: boolean;
  /** Present: the address leads to this partner. */
  readonly partner?: string | undefined;
}

export function readGateways(
  snapshot: Snapshot | undefined,
  withinMs: number,
): Promise<readonly GatewayFacts[]> {
  const found = new Map<string, Omit<GatewayFacts, "isReachable">>();
  for (const { gateways = [], partner } of snapshot?.endpoints.flatMap(({ mesh }) => mesh ?? []) ??
    [])
    for (const one of gateways)
      found.set(`${one.address} ${one.port} ${partner}`, { ...one, ...(partner && { partner }) });
  const byPartner = Map.groupBy(found.values(), ({ partner }) => partner);
  const sample = [...byPartner.values()].flatMap((some) => some.slice(0, GATEWAYS_MAX));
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
