// Finds the connections that a firewall between machines could reset or forget.
import type { Machine } from "./machine.ts";
import { TcpSocket } from "./tcp.ts";

/** Its open connections with other machines, that have one of these ports at either end. */
export const connectionsOf = (machine: Machine, ports: readonly number[]): TcpSocket[] =>
  [...machine.sockets.values()]
    .flatMap((sockets) => [...sockets].filter((one) => one instanceof TcpSocket))
    .filter(
      ({ state, local, remote = local }) =>
        state === "open" &&
        remote.address !== machine.address &&
        (ports.includes(local.port) || ports.includes(remote.port)),
    );
