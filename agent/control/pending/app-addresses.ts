// Finds the addresses at which to probe a step's app. The app may listen on any address of its
// host, and another program may use the same port on another address. The addresses are therefore
// chosen by the redirect's own rule (agent/redirect/port-conflicts.ts).
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { selectorOf } from "#agent/policy/compile/workloads/workloads.ts";
import { addressesOfApp, type HostSockets } from "#agent/redirect/port-conflicts.ts";

const LOOPBACK = "127.0.0.1";
const ADDRESSES_MAX = 8;

/** For each port of the step, the addresses at which its app may listen, the most likely one first. */
export function appAddressesOf(
  { address, ports, content }: Pick<PendingStep, "address" | "ports" | "content">,
  host: Omit<HostSockets, "before">,
): ReadonlyMap<number, readonly string[]> {
  const { app } = content ?? {};
  const addresses = [...new Set([address, ...host.addresses, LOOPBACK])];
  const appAddress = app?.address === "loopback" ? LOOPBACK : address;
  const at = (appPort: number): readonly string[] =>
    app === undefined
      ? addresses
      : addressesOfApp(
          selectorOf(app),
          { appAddress, appPort, protocol: "tcp" },
          { ...host, addresses, before: new Set() },
        );
  return new Map(ports.map(({ port }) => [port, at(port).slice(0, ADDRESSES_MAX)]));
}
