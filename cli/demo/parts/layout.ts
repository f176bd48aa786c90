// The demo's topology: five hosts behind a router, with their programs and uids. Everything that
// the demo creates derives from this. The namespaces have no link to the machine's own network, so
// these addresses cannot collide.

import { existsSync } from "node:fs";
import { tmpdir } from "node:os";
import { IS_ROOTLESS } from "./privileges.ts";

export interface DemoHost {
  readonly name: string;
  /** N in its networks 10.77.N.0/24 and fd77:N::/64. */
  readonly network: number;
  readonly programs: readonly ProgramName[];
}

/** The bookstore's unmodified programs, and the visitor that generates the load. */
export type ProgramName =
  | "productpage"
  | "details"
  | "ratings"
  | "reviews-v1"
  | "reviews-v2"
  | "reviews-v3"
  | "echo"
  | "gatekeeper"
  | "visitor";

/** Uids without an entry in /etc/passwd, high enough to be unused. */
export const UID = {
  agent: 62000,
  server: 62010,
  consul: 62011,
  productpage: 62001,
  details: 62002,
  ratings: 62003,
  "reviews-v1": 62004,
  "reviews-v2": 62005,
  "reviews-v3": 62006,
  echo: 62007,
  visitor: 62008,
  gatekeeper: 62009,
  /** Runs the forwarders and the router's resolver, outside any workload. */
  bystander: 62020,
  /** An undeclared user on a host, which must not get any workload's identity. */
  otherUser: 62030,
} as const;

export const HOSTS: readonly DemoHost[] = [
  { name: "web", network: 1, programs: ["productpage"] },
  { name: "stock", network: 2, programs: ["details", "ratings"] },
  { name: "north", network: 3, programs: ["reviews-v1", "echo"] },
  { name: "south", network: 4, programs: ["reviews-v2", "ratings"] },
  { name: "east", network: 5, programs: ["reviews-v3", "visitor"] },
];
/** The host that also runs the config server. */
export const SERVER_HOST = "east";
export const HTTP_PORT = 9080;
export const ECHO_PORT = 9000;

/** A name outside the mesh. The router resolves it and serves its web site. */
export const ORDINARY_NAME = "www.example.test";

export const PREFIX = "im-demo-";
export const ROUTER = `${PREFIX}router`;
export const RUN_DIRECTORY = IS_ROOTLESS
  ? `${tmpdir()}/ironmesh-demo-${process.getuid?.()}`
  : "/run/ironmesh-demo";

/** A kernel without IPv6 lacks this file. The hosts then have only IPv4. */
export const hasIpv6 = (): boolean => existsSync("/proc/net/if_inet6");
export const namespaceOf = (host: DemoHost): string => `${PREFIX}${host.name}`;
export const addressOf = (host: DemoHost): string =>
  `${IS_ROOTLESS ? 127 : 10}.77.${host.network}.10`;
export const address6Of = (host: DemoHost): string => `fd77:${host.network}::10`;
export const gatewayOf = (host: DemoHost): string => `10.77.${host.network}.1`;
export const gateway6Of = (host: DemoHost): string => `fd77:${host.network}::1`;

export function hostNamed(name: string): DemoHost {
  const host = HOSTS.find((one) => one.name === name);
  if (host === undefined) throw new Error(`the demo has no host ${name}`);
  return host;
}
/** The first host that runs the program. */
export function hostOf(program: ProgramName): DemoHost {
  const host = HOSTS.find((one) => one.programs.includes(program));
  if (host === undefined) throw new Error(`no host of the demo runs ${program}`);
  return host;
}
