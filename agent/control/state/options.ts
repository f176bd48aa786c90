// The agent's command-line options, and its fixed ports and build identifiers.

import type { LogLevel } from "#agent/base/log.ts";
import type { DemoHostConfig } from "#agent/base/net/demo-address.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";

/** See the fields of the same names in proxy/config.ts. */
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
  /**
   * Socket of the root helper that reports container names (agent/os/host/container-runtimes.ts).
   */
  readonly containersSocket: string;
  readonly workloadApiSocket: string;
  /** Group that may use the admin socket. Default: the agent's own group. */
  readonly adminGroup: string | undefined;
  readonly metricsAddress: string;
  readonly metricsPort: number;
  /**
   * `NAMESPACE/ACCOUNT` of the workloads that may scrape. If not empty, the metrics port requires
   * mTLS.
   */
  readonly metricsScrapers: readonly string[];
  /** The agent writes the certificate and key of this local `NAMESPACE/ACCOUNT` to the directory. */
  readonly outputCerts: { readonly account: string; readonly directory: string } | undefined;
  /** Number of data threads. 0 means autoscaling: from one, up to one per core under load. */
  readonly workers: number;
  /** How long fewer data threads must have sufficed before the agent scales down. */
  readonly quietMs: number;
  readonly redirect: "auto" | "iptables" | "nft" | "none";
  readonly mode: "declared" | "all";
  /** Whether port 53 of the host's resolvers is redirected to the agent. */
  readonly dns: boolean;
  readonly io: "auto" | "epoll";
  /**
   * Whether outbound mesh connections resume TLS sessions (ADR 28). Default auto. `never` costs two
   * more signatures per connection.
   */
  readonly tlsResumption: "auto" | "never";
  readonly accessLog: AccessLogMode;
  readonly logLevel: LogLevel;
  /** Resources can name log files in this directory only. */
  readonly logDir: string;
  /** Limit on downstream connections, across all threads. */
  readonly connectionsMax: number;
  readonly http: HttpOptions;
  /**
   * Time for open requests and connections to finish at shutdown, before they are cut. Default
   * 10,000. A lower value cuts slow responses at a restart. A higher one makes a restart wait for
   * opaque connections, which never end by themselves, and leaves apps without the mesh meanwhile.
   */
  readonly drainTimeoutMs: number;
  /**
   * Time between the signal and the drain, in which readiness fails and all ports still accept.
   * Default: GATEWAY_SHUTDOWN_DELAY_MS on a host that serves a Gateway, otherwise 0.
   */
  readonly shutdownDelayMs: number | undefined;
  /**
   * How long an old process may serve connections that cannot be handed over. Default Infinity. A
   * limit cuts long streams and frees that process's memory.
   */
  readonly upgradeDrainMs: number;
  /**
   * Maximum number of old processes that still hold connections. Beyond it, the oldest exits.
   * Default 16.
   */
  readonly upgradeProcessesMax: number;
  /** The command-line arguments. An upgrade starts the successor with the same ones. */
  readonly args: readonly string[];
  readonly excludeUids: readonly number[];
  readonly excludeCidrs: readonly string[];
  readonly excludePorts: readonly number[];
  readonly defaultDenyPorts: readonly (readonly [first: number, last: number])[];
  /** Whether readiness probes may run programs. */
  readonly execProbes: boolean;
  readonly allowsTestFaults: boolean;
  /** Set only in the demo's rootless mode. */
  readonly demo?: DemoHostConfig | undefined;
}

export const AGENT_VERSION = process.env["IRONMESH_VERSION"] ?? "0.0.0-dev";
/** Distinguishes builds of one version, because each may compile the same policy differently. */
export const AGENT_BUILD = `${AGENT_VERSION}+${process.env["IRONMESH_COMMIT"] ?? "source"}`;
export const HOST_LISTENER_PORT = 15001;
export const INBOUND_PORT = 15006;
/** Listener for connections from this host's containers. */
export const CONTAINER_PORT = 15007;
export const DNS_PORT = 15053;
/**
 * The pipe from which the guard's owner process reads commands
 * (agent/redirect/guard/owner-process.ts).
 */
export const guardPipe = (stateDir: string): string => `${stateDir}/guard`;
