// The options of `meshctl agent`. cli/options/agent-options.ts reads them, and checks combinations.
import { METRICS_PORT } from "#agent/api/schema/constants.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { WORKLOAD_API_SOCKET } from "#agent/api/security/svid.ts";
import { ADMIN_SOCKET, LOG_DIR } from "#agent/api/session/admin.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import type { Result } from "#agent/base/result.ts";
import type { DemoHostConfig, DemoPort } from "#agent/contracts/hosts/demo-address.ts";
import { duration } from "./duration-type.ts";
import {
  CONFIG_OPTION,
  choice,
  LOG_LEVEL_OPTION,
  type OptionTable,
  type OptionValues,
  wholeNumber,
} from "./option-table.ts";

export const STATE_DIR = "/var/lib/ironmesh/agent";
/** The steps that create a daemon's user and directories by hand. */
export const MANUAL_SETUP_PAGE =
  "/usr/share/doc/ironmesh/docs/operations/installing.md#without-systemd";

export type HttpOptions = OptionValues<typeof HTTP_OPTIONS>;
export interface AgentOptions extends OptionValues<typeof AGENT_OPTIONS> {
  readonly http: HttpOptions;
  /** Infinity without a limit. */
  readonly upgradeDrainMs: number;
  /** The command-line arguments. An upgrade starts the successor with the same ones. */
  readonly args: readonly string[];
  /** Parses `args` again, with the present content of the file of options. */
  reread(): Result<AgentOptions, string>;
  /** Set only in the demo's rootless mode. */
  readonly demo: DemoHostConfig | undefined;
}

const PORT = wholeNumber(1, 65_535);

/** The size of sun_path without its terminating zero (unix(7)). */
const SOCKET_PATH_BYTES_MAX = 107;
const SOCKET_PATH = {
  expected: `a path of 1 to ${SOCKET_PATH_BYTES_MAX} bytes`,
  parse: (path: string) =>
    path !== "" && Buffer.byteLength(path) <= SOCKET_PATH_BYTES_MAX ? path : undefined,
};

const ADDRESS_PORT = {
  expected: "ADDRESS:PORT with an IP address",
  parse(text: string) {
    const [, host6, host, port] = /^(?:\[([^\]]+)\]|([^:]+)):([0-9]{1,5})$/.exec(text) ?? [];
    const address = host6 ?? host ?? "";
    if (ipFamily(address) === 0 || Number(port) > 65_535) return undefined;
    return { address, port: Number(port) };
  },
};

const CIDR = {
  expected: "a CIDR block such as 10.0.0.0/8",
  parse(text: string) {
    const [, address = "", bits = 0] = /^([^/]+)(?:\/([0-9]{1,3}))?$/.exec(text) ?? [];
    const family = ipFamily(address);
    return family !== 0 && Number(bits) <= (family === 4 ? 32 : 128) ? text : undefined;
  },
};

const ACCOUNT = {
  expected: "NAMESPACE/ACCOUNT",
  parse: (text: string) => /^[a-z0-9][a-z0-9-]*\/[a-z0-9][a-z0-9.-]*$/.exec(text)?.[0],
};

const ACCOUNT_DIRECTORY = {
  expected: "NAMESPACE/ACCOUNT=/DIRECTORY with the account of a Workload",
  parse(text: string) {
    const [, account = "", directory = ""] = /^([^=]+)=(\/.+)$/.exec(text) ?? [];
    // The host's own key can obtain the certificates of all its workloads.
    if (!ACCOUNT.parse(account) || account.startsWith(`${SYSTEM_NAMESPACE}/`)) return undefined;
    return { account, directory };
  },
};

/** Contains the default ports of the agent and the server. */
export const MESH_PORTS = { first: 14_481, last: 15_999 };
const DENIED_RANGE = {
  expected: `a range of ports such as 20000-32000, outside the mesh's own ports (${MESH_PORTS.first}-${MESH_PORTS.last})`,
  parse(text: string): readonly [first: number, last: number] | undefined {
    const [first, last, ...more] = text.split("-").map(PORT.parse);
    if (!first || !last || first > last || more.length > 0) return undefined;
    return first > MESH_PORTS.last || last < MESH_PORTS.first ? [first, last] : undefined;
  },
};

const DEMO_PORT = {
  expected: "PORT=inbound:PORT or PORT=[WORKLOAD]>SERVICE:PORT",
  parse(text: string): DemoPort | undefined {
    const [, from = "", workload, service, to = ""] =
      /^(\d+)=(?:inbound|([a-z0-9-]+)?>([a-z0-9-]+)):(\d+)$/.exec(text) ?? [];
    const [port, targetPort] = [from, to].map(PORT.parse);
    if (!port || !targetPort) return undefined;
    return service === undefined
      ? { is: "inbound", port, targetPort }
      : { is: "outbound", port, workload, service, targetPort };
  },
};

export const AGENT_OPTIONS = {
  config: CONFIG_OPTION,
  stateDir: {
    flags: "--state-dir <dir>",
    help: "directory for the host's keys and state",
    default: STATE_DIR,
  },
  adminSocket: {
    flags: "--admin-socket <path>",
    help: "path of the admin socket",
    type: SOCKET_PATH,
    default: ADMIN_SOCKET,
  },
  containersSocket: {
    flags: "--containers-socket <path>",
    help: "path of the socket that `meshctl containers` serves",
    type: SOCKET_PATH,
    default: "/run/ironmesh-containers.sock",
  },
  workloadApiSocket: {
    flags: "--workload-api-socket <path>",
    help: "path of the SPIFFE Workload API's socket",
    type: SOCKET_PATH,
    default: WORKLOAD_API_SOCKET,
  },
  adminGroup: {
    flags: "--admin-group <group>",
    help: "group that may use the admin socket (default: the agent's group)",
  },
  metricsListener: {
    flags: "--metrics <address:port>",
    help: "listen address for Prometheus metrics and health checks",
    type: ADDRESS_PORT,
    default: `127.0.0.1:${METRICS_PORT}`,
  },
  metricsScrapers: {
    flags: "--metrics-scraper <ns/account>",
    help: "serve metrics only over mTLS, and only to this service account",
    type: ACCOUNT,
    isRepeatable: true,
  },
  outputCerts: {
    flags: "--output-certs <ns/account=dir>",
    help: "write this service account's certificate and key to the directory, for Prometheus",
    type: ACCOUNT_DIRECTORY,
  },
  workers: {
    flags: "--workers <n>",
    help: "fixed number of data threads; 0 means one, and up to one per core under load",
    type: wholeNumber(0, 256),
    default: "0",
  },
  redirect: {
    flags: "--redirect <backend>",
    ...choice("firewall back end", "auto", "iptables", "nft", "none"),
    default: "auto",
  },
  mode: {
    flags: "--mode <mode>",
    ...choice("redirect only the traffic of the mesh's services, or all", "declared", "all"),
    default: "declared",
  },
  dns: { flags: "--no-dns", help: "do not capture DNS queries, so mesh names do not resolve" },
  io: {
    flags: "--io <backend>",
    ...choice("socket I/O, where `auto` uses io_uring if the kernel allows it", "auto", "epoll"),
    default: "auto",
  },
  /** `never` costs two more signatures per connection. */
  tlsResumption: {
    flags: "--tls-resumption <mode>",
    ...choice("resume TLS sessions on outbound mesh connections", "auto", "never"),
    default: "auto",
  },
  accessLog: {
    flags: "--access-log <mode>",
    ...choice("write an access log to standard output as JSON lines", "off", "on", "errors"),
    default: "off",
  },
  logDir: {
    flags: "--log-dir <dir>",
    help: "directory for audit records, and the log files that the MeshConfig names",
    default: LOG_DIR,
  },
  logLevel: LOG_LEVEL_OPTION,
  connectionsMax: {
    flags: "--connections-max <n>",
    help: "maximum number of open connections from apps and peers, across all threads",
    type: wholeNumber(1, 10_000_000),
    default: "65536",
  },
  /**
   * A lower value cuts slow responses at a restart. A higher one makes a restart wait for opaque
   * connections, which never end by themselves, and leaves apps without the mesh meanwhile.
   */
  drainTimeoutMs: {
    flags: "--drain-timeout <duration>",
    help: "time that open requests get to finish at shutdown",
    type: duration("0s", "1h"),
    default: "10s",
  },
  shutdownDelayMs: {
    flags: "--shutdown-delay <duration>",
    help: "time that the agent keeps accepting after SIGTERM, while /healthz/ready fails (default: 7s on a gateway or with exported services, otherwise 0s)",
    type: duration("0s", "1h"),
  },
  /** A limit cuts long streams, and frees that process's memory. */
  upgradeDrainMs: {
    flags: "--upgrade-drain-timeout <duration>",
    help: "time that the old process may keep its connections after an upgrade (default: no limit)",
    type: duration("0s", "24h"),
  },
  upgradeProcessesMax: {
    flags: "--upgrade-processes-max <n>",
    help: "maximum number of old processes after upgrades; the oldest is stopped first",
    type: wholeNumber(1, 256),
    default: "16",
  },
  excludeUids: {
    flags: "--exclude-uid <uid>",
    help: "with --mode all: do not redirect this user's traffic",
    type: wholeNumber(0, 2 ** 32 - 2),
    isRepeatable: true,
  },
  excludeCidrs: {
    flags: "--exclude-cidr <cidr>",
    help: "with --mode all: do not redirect traffic to this address range",
    type: CIDR,
    isRepeatable: true,
  },
  excludePorts: {
    flags: "--exclude-port <port>",
    help: "with --mode all: do not redirect traffic to this port",
    type: PORT,
    isRepeatable: true,
  },
  defaultDenyPorts: {
    flags: "--default-deny-ports <first-last>",
    help: "close these TCP and UDP ports unless a Workload declares them, besides those of Mesos and Nomad",
    type: DENIED_RANGE,
    isRepeatable: true,
  },
  execProbes: {
    flags: "--exec-probes",
    help: "allow exec probes, which let anyone who can write a Workload run programs on this host",
  },
  /** For tests: how long fewer threads must have been enough before some end. */
  quietMs: { flags: "--test-quiet-time <duration>", type: duration("1s", "24h"), default: "300s" },
  /** For tests: the admin socket may make a data thread throw or stall. */
  allowsTestFaults: { flags: "--test-faults" },
} as const satisfies OptionTable;

/** See the fields of the same names in agent/proxy/connection/config.ts. */
export const HTTP_OPTIONS = {
  headersMax: {
    flags: "--http-headers-max <n>",
    help: "maximum number of header fields in an HTTP request or response",
    type: wholeNumber(10, 1_000),
    default: "100",
  },
  headerTimeoutMs: {
    flags: "--http-header-timeout <duration>",
    help: "timeout for receiving a request's headers; 0s means 10s for a gateway's external clients, and otherwise 960s",
    type: duration("0s", "1h"),
    default: "0s",
  },
  bodyTimeoutMs: {
    flags: "--http-body-timeout <duration>",
    help: "idle timeout for receiving a request's body; 0s means 60s for a gateway's external clients, and otherwise leaves it to the app",
    type: duration("0s", "24h"),
    default: "0s",
  },
  streamIdleTimeoutMs: {
    flags: "--stream-idle-timeout <duration>",
    help: "idle timeout of a request, like Envoy's stream_idle_timeout; 0s disables it",
    type: duration("0s", "7d"),
    default: "0s",
  },
  tcpIdleTimeoutMs: {
    flags: "--tcp-idle-timeout <duration>",
    help: "idle timeout of TCP connections and WebSockets; 0s disables it",
    type: duration("0s", "7d"),
    default: "0s",
  },
} as const satisfies OptionTable;

export const DEMO_OPTIONS = {
  /** For the rootless demo: the loopback address of this host. */
  address: { flags: "--insecure-demo-address <address>" },
  /** For the rootless demo: a port that replaces a redirect rule. */
  ports: { flags: "--insecure-demo-port <port=target>", type: DEMO_PORT, isRepeatable: true },
} as const satisfies OptionTable;
