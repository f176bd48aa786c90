// Where a copy of the service `web` and its clients runs. The steps and their traffic use the
// namespace `default`. Each trial has a namespace, users and ports of its own (trials/site.ts).
import { GATEWAY_PORT_OFFSET } from "./calls.ts";

export const DATABASE = { port: 5_432, probePort: 8_008 };
/** The machine without an agent. */
export const OUTSIDE = "198.18.0.2";
/** The service of two further machines without an agent (appliances.ts). */
export const APPLIANCES = {
  address: "198.18.9.10",
  endpoints: ["198.18.0.11", "198.18.0.12"],
  port: 7_100,
  probePort: 8_100,
};

/** A version of the app, or a client. */
export type Role = "v1" | "v2" | "alice" | "bob";

export interface Place {
  readonly namespace: string;
  /** The port on which the app listens for this port of its service. */
  appPort(port: number): number;
  gatewayPort(port: number): number;
  /** The fields of a Workload that select the role's hosts and processes. */
  runs(role: Role): object;
}

export const DEFAULT_PLACE: Place = {
  namespace: "default",
  appPort: (port) => port,
  gatewayPort: (port) => port + GATEWAY_PORT_OFFSET,
  runs: (role) =>
    role === "alice" || role === "bob"
      ? { process: { user: role }, hostSelector: { matchLabels: { clients: "yes" } } }
      : { process: { user: "web" }, hostSelector: { matchLabels: { web: role } } },
};
