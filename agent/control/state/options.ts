// What an agent is started with, and what of its own is the same on every host.

import type { LogLevel } from "../../base/log.ts";
import type { DemoHostConfig } from "../../base/net/demo-address.ts";
import type { AccessLogMode } from "../../observe/logs/access-log.ts";

/** What proxy/config.ts says of the same names. */
export interface HttpOptions {
  readonly headersMax: number;
  readonly headerTimeoutMs: number;
  readonly bodyTimeoutMs: number;
  readonly streamIdleTimeoutMs: number;
  readonly tcpIdleTimeoutMs: number;
}

export interface AgentOptions {
  readonly stateDir: string;
  readonly adminSocket: string;
  /** Where a process of root tells the names of containers (agent/os/host/container-runtimes.ts). */
  readonly containersSocket: string;
  /** Group that may use the admin socket; undefined: the agent's own. */
  readonly adminGroup: string | undefined;
  readonly metricsAddress: string;
  readonly metricsPort: number;
  /** `NAMESPACE/ACCOUNT` of the workloads that may scrape. If there is one, the metrics port speaks only mTLS. */
  readonly metricsScrapers: readonly string[];
  /** The agent writes the certificate and key of this local `NAMESPACE/ACCOUNT` to the directory. */
  readonly outputCerts: { readonly account: string; readonly directory: string } | undefined;
  /** Data threads; 0: one, and more while it is busy, up to one for each core. */
  readonly workers: number;
  /** How long fewer data threads must have been enough before some end. */
  readonly quietMs: number;
  readonly redirect: "auto" | "iptables" | "nft" | "none";
  readonly mode: "declared" | "all";
  /** Whether port 53 towards the host's resolvers is taken. */
  readonly dns: boolean;
  readonly io: "auto" | "epoll";
  /** Whether mesh connections that this agent dials resume earlier sessions (record 28). Default auto. Never: two signatures more each. */
  readonly tlsResumption: "auto" | "never";
  readonly accessLog: AccessLogMode;
  readonly logLevel: LogLevel;
  /** Resources can name log files in this directory only. */
  readonly logDir: string;
  /** Downstream connections of all threads together. */
  readonly connectionsMax: number;
  readonly http: HttpOptions;
  /** How long open requests and connections may take to end when the agent is told to stop; what is left then is cut.
   *  Default 10,000. Lower cuts slow answers at a restart; higher makes a restart wait for opaque connections, which never end
   *  on their own, and apps without the mesh meanwhile. */
  readonly drainTimeoutMs: number;
  /** How long an old process may keep connections that cannot move. Default Infinity. A limit cuts long streams, and frees that process's memory. */
  readonly upgradeDrainMs: number;
  /** Beyond this many old processes with lasting connections, the oldest ends. Default 16. */
  readonly upgradeProcessesMax: number;
  /** What stood behind the executable's name: an upgrade starts with the same. */
  readonly args: readonly string[];
  readonly excludeUids: readonly number[];
  readonly excludeCidrs: readonly string[];
  readonly excludePorts: readonly number[];
  /** Whether the admin socket may make a data thread throw or stall. */
  /** Probes may run programs. */
  readonly execProbes: boolean;
  readonly allowsTestFaults: boolean;
  /** Set only in the demo's rootless mode. */
  readonly demo?: DemoHostConfig | undefined;
}

export const AGENT_VERSION = process.env["IRONMESH_VERSION"] ?? "0.0.0-dev";
/** Tells builds of one version apart: each may compile the same policy to something else. */
export const AGENT_BUILD = `${AGENT_VERSION}+${process.env["IRONMESH_COMMIT"] ?? "source"}`;
export const HOST_LISTENER_PORT = 15001;
export const INBOUND_PORT = 15006;
/** For calls of this host's containers. */
export const CONTAINER_PORT = 15007;
export const DNS_PORT = 15053;
/** Where the process that holds the guard reads its commands (agent/redirect/guard/owner-process.ts). */
export const guardPipe = (stateDir: string): string => `${stateDir}/guard`;
