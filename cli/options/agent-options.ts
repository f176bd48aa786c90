// Parses the arguments of `meshctl agent`, and of `meshctl host redirect`, which must see the host as
// the agent does. Uses the runtime's own parseArgs, so that an agent does not load the CLI's
// packages.

import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { METRICS_PORT } from "#agent/api/schema/constants.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { WORKLOAD_API_SOCKET } from "#agent/api/security/svid.ts";
import { ADMIN_SOCKET, LOG_DIR } from "#agent/api/session/admin.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { DemoHostConfig } from "#agent/base/net/demo-address.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { usage } from "#cli/base/failure.ts";
import { argsOfConfigFile } from "./config-file.ts";
import { parseDemoHost } from "./demo-host.ts";

export const STATE_DIR = "/var/lib/ironmesh/agent";
const CONTAINERS_SOCKET = "/run/ironmesh-containers.sock";

export interface AgentOptions {
  readonly stateDir: string;
  readonly adminSocket: string;
  readonly containersSocket: string;
  readonly workloadApiSocket: string;
  readonly adminGroup: string | undefined;
  readonly metricsAddress: string;
  readonly metricsPort: number;
  readonly metricsScrapers: readonly string[];
  readonly outputCerts: { readonly account: string; readonly directory: string } | undefined;
  readonly workers: number;
  readonly quietMs: number;
  readonly redirect: "auto" | "iptables" | "nft" | "none";
  readonly mode: "declared" | "all";
  readonly dns: boolean;
  readonly io: "auto" | "epoll";
  readonly tlsResumption: "auto" | "never";
  readonly accessLog: "off" | "on" | "errors";
  readonly logLevel: "error" | "warn" | "info" | "debug";
  readonly logDir: string;
  readonly connectionsMax: number;
  readonly http: {
    readonly headersMax: number;
    readonly headerTimeoutMs: number;
    readonly bodyTimeoutMs: number;
    readonly streamIdleTimeoutMs: number;
    readonly tcpIdleTimeoutMs: number;
  };
  readonly drainTimeoutMs: number;
  readonly shutdownDelayMs: number | undefined;
  readonly upgradeDrainMs: number;
  readonly upgradeProcessesMax: number;
  /** `agent` and its options, as given. */
  readonly args: readonly string[];
  readonly excludeUids: readonly number[];
  readonly excludeCidrs: readonly string[];
  readonly excludePorts: readonly number[];
  readonly defaultDenyPorts: readonly (readonly [first: number, last: number])[];
  readonly execProbes: boolean;
  readonly allowsTestFaults: boolean;
  readonly demo?: DemoHostConfig | undefined;
}

interface OptionHelp {
  /** Omitted from --help. */
  readonly isHidden?: true;
  readonly value: string;
  readonly prose: string;
}
const OPTION_HELP: Readonly<Record<string, OptionHelp>> = {
  config: {
    value: "<file>",
    prose:
      "read options from this file, one per line without the dashes; the command line overrides them",
  },
  "state-dir": {
    value: "<dir>",
    prose: `directory for the host's keys and state (default: ${STATE_DIR})`,
  },
  "admin-socket": {
    value: "<path>",
    prose: `path of the admin socket (default: ${ADMIN_SOCKET})`,
  },
  "containers-socket": {
    value: "<path>",
    prose: `path of the socket that \`meshctl containers\` serves (default: ${CONTAINERS_SOCKET})`,
  },
  "workload-api-socket": {
    value: "<path>",
    prose: `path of the SPIFFE Workload API's socket (default: ${WORKLOAD_API_SOCKET})`,
  },
  "admin-group": {
    value: "<group>",
    prose: "group that may use the admin socket (default: the agent's group)",
  },
  metrics: {
    value: "<address:port>",
    prose: `listen address for Prometheus metrics and health checks (default: 127.0.0.1:${METRICS_PORT})`,
  },
  "metrics-scraper": {
    value: "<ns/account>",
    prose: "serve metrics only over mTLS, and only to this service account; repeatable",
  },
  "output-certs": {
    value: "<ns/account=dir>",
    prose: "write this service account's certificate and key to the directory, for Prometheus",
  },
  workers: {
    value: "<n>",
    prose: "fixed number of data threads (default: one, and up to one per core under load)",
  },
  redirect: {
    value: "<backend>",
    prose: "firewall back end: auto, iptables, nft or none (default: auto)",
  },
  mode: {
    value: "<mode>",
    prose: "traffic to redirect: `declared` for the mesh's services, or `all` (default: declared)",
  },
  "no-dns": { value: "", prose: "do not capture DNS queries, so mesh names do not resolve" },
  io: {
    value: "<backend>",
    prose:
      "socket I/O: `auto` uses io_uring where the kernel allows it, and `epoll` never does (default: auto)",
  },
  "tls-resumption": {
    value: "<mode>",
    prose: "resume TLS sessions on outbound mesh connections: auto or never (default: auto)",
  },
  "access-log": {
    value: "<mode>",
    prose: "write an access log to standard output as JSON lines: off, on or errors (default: off)",
  },
  "log-dir": {
    value: "<dir>",
    prose: `directory for the log files that the MeshConfig names (default: ${LOG_DIR})`,
  },
  "log-level": { value: "<level>", prose: "log level: error, warn, info or debug (default: info)" },
  "connections-max": {
    value: "<n>",
    prose:
      "maximum number of open connections from apps and peers, across all threads (default: 65536)",
  },
  "http-headers-max": {
    value: "<n>",
    prose: "maximum number of header fields in an HTTP request or response (default: 100)",
  },
  "http-header-seconds": {
    value: "<n>",
    prose:
      "timeout for receiving a request's headers; 0 means 10 for a gateway's external clients, and otherwise 960 (default: 0)",
  },
  "http-body-seconds": {
    value: "<n>",
    prose:
      "idle timeout for receiving a request's body; 0 means 60 for a gateway's external clients, and otherwise leaves it to the app (default: 0)",
  },
  "stream-idle-seconds": {
    value: "<n>",
    prose:
      "idle timeout of a request, like Envoy's stream_idle_timeout; 0 disables it (default: 0)",
  },
  "tcp-idle-seconds": {
    value: "<n>",
    prose: "idle timeout of TCP connections and WebSockets; 0 disables it (default: 0)",
  },
  "drain-seconds": {
    value: "<n>",
    prose: "time that open requests get to finish at shutdown (default: 10)",
  },
  "shutdown-delay-seconds": {
    value: "<n>",
    prose:
      "time that the agent keeps accepting after SIGTERM, while /healthz/ready fails (default: 7 on a gateway, otherwise 0)",
  },
  "upgrade-drain-seconds": {
    value: "<n>",
    prose:
      "time that the old process may keep its connections after an upgrade (default: no limit)",
  },
  "upgrade-processes-max": {
    value: "<n>",
    prose:
      "maximum number of old processes after upgrades; the oldest is stopped first (default: 16)",
  },
  "exclude-uid": {
    value: "<uid>",
    prose: "with --mode all: do not redirect this user's traffic; repeatable",
  },
  "exclude-cidr": {
    value: "<cidr>",
    prose: "with --mode all: do not redirect traffic to this address range; repeatable",
  },
  "exclude-port": {
    value: "<port>",
    prose: "with --mode all: do not redirect traffic to this port; repeatable",
  },
  "default-deny-ports": {
    value: "<first-last>",
    prose:
      "close these TCP and UDP ports unless a Workload declares them, such as a scheduler's range; repeatable",
  },
  "exec-probes": {
    value: "",
    prose: "allow exec probes, which let anyone who can write a Workload run programs on this host",
  },
  "test-quiet-seconds": {
    isHidden: true,
    value: "<n>",
    prose: "for tests: how long fewer threads must have been enough before some end (default 300)",
  },
  "insecure-demo-address": {
    isHidden: true,
    value: "<address>",
    prose: "for the rootless demo: the loopback address of this host",
  },
  "insecure-demo-port": {
    isHidden: true,
    value: "<port=target>",
    prose: "for the rootless demo: a port that replaces a redirect rule; may be repeated",
  },
  "test-faults": {
    isHidden: true,
    value: "",
    prose: "for tests: the admin socket may make a data thread throw or stall",
  },
};

/** The flags and description of each documented option, or only of those in `names`. */
export const agentOptionHelp = (
  names: readonly string[] = Object.keys(OPTION_HELP),
): [flags: string, text: string][] =>
  Object.entries(OPTION_HELP)
    .filter(([name, { isHidden }]) => !isHidden && names.includes(name))
    .map(([name, { value, prose }]) => [`--${name} ${value}`.trimEnd(), prose]);

export function parseAgentOptions(args: readonly string[]): AgentOptions {
  const options = { ...parseGiven(withConfig(args)), args: ["agent", ...args] };
  checkExclusions(options);
  if (`${resolve(options.logDir)}/`.startsWith(`${resolve(options.stateDir)}/`))
    throw usage(
      "--log-dir must be outside of --state-dir, so that no log can replace the agent's state",
    );
  return options;
}

/** Validates a configuration file with the parser that the agent's start uses. It does not inspect the host. */
export const checkAgentConfig = (path: string): void => void parseAgentOptions(["--config", path]);

function withConfig(args: readonly string[]): ParsedFlags {
  const given = parseFlags(args);
  const files = given.values["config"] ?? [];
  if (files.length > 1) throw usage("--config names one file");
  const [file] = files;
  return file === undefined ? given : parseFlags([...argsOfConfigFile(file), ...args]);
}

/** The redirect would reject these too, but later and less visibly. */
function checkExclusions({
  mode,
  excludeUids,
  excludeCidrs,
  excludePorts,
}: Omit<AgentOptions, "args">): void {
  if (mode === "declared" && excludeUids.length + excludeCidrs.length + excludePorts.length > 0)
    throw usage(
      "--exclude-* requires --mode all, because --mode declared redirects only declared traffic",
    );
  for (const block of excludeCidrs) {
    const [address = "", bits = "", more] = block.split("/");
    const bitsMax = ipFamily(address) === 4 ? 32 : 128;
    const hasBits = /^[0-9]{1,3}$/.test(bits) && Number(bits) <= bitsMax;
    if (ipFamily(address) === 0 || more !== undefined || (block.includes("/") && !hasBits))
      throw usage(`--exclude-cidr ${JSON.stringify(block)} is not a CIDR block such as 10.0.0.0/8`);
  }
}

function parseGiven(given: ParsedFlags): Omit<AgentOptions, "args"> {
  const one = (name: string): string | undefined => given.values[name]?.at(-1);
  const [metricsAddress, metricsPort] = parseAddressPort(one("metrics"));
  const millisecondsOf = (name: string, secondsMax: number): number | undefined => {
    const text = one(name);
    return text === undefined ? undefined : 1_000 * number(name, text, 0, secondsMax);
  };
  return {
    ...pathsOf(one),
    metricsAddress,
    metricsPort,
    ...scrapingOf(given),
    workers: number("workers", one("workers") ?? "0", 0, 256),
    quietMs: 1_000 * number("test-quiet-seconds", one("test-quiet-seconds") ?? "300", 1, 86_400),
    redirect: oneOf("redirect", one("redirect") ?? "auto", ["auto", "iptables", "nft", "none"]),
    mode: oneOf("mode", one("mode") ?? "declared", ["declared", "all"]),
    dns: !given.flags.has("no-dns"),
    io: oneOf("io", one("io") ?? "auto", ["auto", "epoll"]),
    tlsResumption: oneOf("tls-resumption", one("tls-resumption") ?? "auto", ["auto", "never"]),
    accessLog: oneOf("access-log", one("access-log") ?? "off", ["off", "on", "errors"]),
    logLevel: oneOf("log-level", one("log-level") ?? "info", ["error", "warn", "info", "debug"]),
    connectionsMax: number("connections-max", one("connections-max") ?? "65536", 1, 10_000_000),
    http: httpOptions(one),
    drainTimeoutMs: 1_000 * number("drain-seconds", one("drain-seconds") ?? "10", 0, 3_600),
    shutdownDelayMs: millisecondsOf("shutdown-delay-seconds", 3_600),
    upgradeDrainMs: millisecondsOf("upgrade-drain-seconds", 86_400) ?? Number.POSITIVE_INFINITY,
    upgradeProcessesMax: number(
      "upgrade-processes-max",
      one("upgrade-processes-max") ?? "16",
      1,
      256,
    ),
    ...redirectListsOf(given),
    execProbes: given.flags.has("exec-probes"),
    allowsTestFaults: given.flags.has("test-faults"),
    demo: parseDemoHost(given.values),
  };
}

const redirectListsOf = (given: ParsedFlags) => ({
  excludeUids: (given.values["exclude-uid"] ?? []).map((v) =>
    number("exclude-uid", v, 0, 2 ** 32 - 2),
  ),
  excludeCidrs: given.values["exclude-cidr"] ?? [],
  excludePorts: (given.values["exclude-port"] ?? []).map((v) =>
    number("exclude-port", v, 1, 65_535),
  ),
  defaultDenyPorts: (given.values["default-deny-ports"] ?? []).map(parseDeniedRange),
});

const pathsOf = (one: (name: string) => string | undefined) => ({
  stateDir: one("state-dir") ?? STATE_DIR,
  adminSocket: socketPath("admin-socket", one("admin-socket") ?? ADMIN_SOCKET),
  containersSocket: socketPath("containers-socket", one("containers-socket") ?? CONTAINERS_SOCKET),
  workloadApiSocket: socketPath(
    "workload-api-socket",
    one("workload-api-socket") ?? WORKLOAD_API_SOCKET,
  ),
  adminGroup: one("admin-group"),
  logDir: one("log-dir") ?? LOG_DIR,
});

/** The size of sun_path without its terminating zero (unix(7)). */
const SOCKET_PATH_BYTES_MAX = 107;

function socketPath(name: string, path: string): string {
  if (path !== "" && Buffer.byteLength(path) <= SOCKET_PATH_BYTES_MAX) return path;
  throw usage(`--${name} must be a path of 1 to ${SOCKET_PATH_BYTES_MAX} bytes`);
}

function httpOptions(one: (name: string) => string | undefined): AgentOptions["http"] {
  const within = (name: string, usual: number, min: number, max: number): number =>
    number(name, one(name) ?? `${usual}`, min, max);
  return {
    headersMax: within("http-headers-max", 100, 10, 1_000),
    headerTimeoutMs: 1_000 * within("http-header-seconds", 0, 0, 3_600),
    bodyTimeoutMs: 1_000 * within("http-body-seconds", 0, 0, 86_400),
    streamIdleTimeoutMs: 1_000 * within("stream-idle-seconds", 0, 0, 604_800),
    tcpIdleTimeoutMs: 1_000 * within("tcp-idle-seconds", 0, 0, 604_800),
  };
}

interface ParsedFlags {
  readonly values: Readonly<Record<string, readonly string[]>>;
  readonly flags: ReadonlySet<string>;
}

function parseFlags(args: readonly string[]): ParsedFlags {
  const options = Object.fromEntries(
    Object.entries(OPTION_HELP).map(([name, { value }]) => [
      name,
      value === "" ? ({ type: "boolean" } as const) : ({ type: "string", multiple: true } as const),
    ]),
  );
  let parsed: { values: Readonly<Record<string, unknown>> };
  try {
    parsed = parseArgs({ args: [...args], options, strict: true, allowPositionals: false });
  } catch (error) {
    const reason = messageOf(error);
    throw usage(reason, "`meshctl agent --help` lists the options");
  }
  const values: Record<string, readonly string[]> = {};
  const flags = new Set<string>();
  for (const [name, value] of Object.entries(parsed.values)) {
    if (Array.isArray(value)) values[name] = value.map(String);
    else if (value === true) flags.add(name);
  }
  return { values, flags };
}

function number(name: string, text: string, min: number, max: number): number {
  const value = Number(text);
  if (!/^[0-9]+$/.test(text) || value < min || value > max)
    throw usage(
      `--${name} must be a whole number from ${min} to ${max}, not ${JSON.stringify(text)}`,
    );
  return value;
}

/** Contains the default ports of the agent and the server. */
const MESH_PORTS = { first: 15_000, last: 15_999 } as const;

function parseDeniedRange(text: string): [first: number, last: number] {
  const [, from, to] = /^([0-9]{1,5})-([0-9]{1,5})$/.exec(text) ?? [];
  const [first, last] = [Number(from), Number(to)];
  if (!(first >= 1 && first <= last && last <= 65_535))
    throw usage(
      `--default-deny-ports must be a range of ports such as 20000-32000, not ${JSON.stringify(text)}`,
    );
  if (first <= MESH_PORTS.last && last >= MESH_PORTS.first)
    throw usage(
      `--default-deny-ports ${text} overlaps the mesh's own ports, ${MESH_PORTS.first}-${MESH_PORTS.last}`,
      "give one range below them and one above them",
    );
  return [first, last];
}

function oneOf<const T extends string>(name: string, text: string, known: readonly T[]): T {
  const found = known.find((choice) => choice === text);
  if (found === undefined)
    throw usage(`--${name} must be ${known.join(", ")}, not ${JSON.stringify(text)}`);
  return found;
}

function parseAddressPort(text = `127.0.0.1:${METRICS_PORT}`): [address: string, port: number] {
  const [, host6, host, port] = /^(?:\[([^\]]+)\]|([^:]+)):([0-9]{1,5})$/.exec(text) ?? [];
  const address = host6 ?? host;
  if (address === undefined || port === undefined || ipFamily(address) === 0)
    throw usage(`--metrics must be ADDRESS:PORT with an IP address, not ${JSON.stringify(text)}`);
  return [address, number("metrics", port, 0, 65_535)];
}

const scrapingOf = ({ values }: ParsedFlags) => ({
  metricsScrapers: (values["metrics-scraper"] ?? []).map((one) => account("metrics-scraper", one)),
  outputCerts: parseOutputCerts(values["output-certs"] ?? []),
});

function account(option: string, text: string): string {
  if (/^[a-z0-9][a-z0-9-]*\/[a-z0-9][a-z0-9.-]*$/.test(text)) return text;
  throw usage(`--${option} needs NAMESPACE/ACCOUNT, not ${JSON.stringify(text)}`);
}

function parseOutputCerts([text, more]: readonly string[]): AgentOptions["outputCerts"] {
  if (text === undefined) return undefined;
  if (more !== undefined) throw usage("--output-certs names one account");
  const [, name, directory] = /^([^=]+)=(\/.+)$/.exec(text) ?? [];
  if (name === undefined || directory === undefined)
    throw usage(`--output-certs must be NAMESPACE/ACCOUNT=/DIRECTORY, not ${JSON.stringify(text)}`);
  // The host's own key can obtain the certificates of all its workloads.
  if (name.startsWith(`${SYSTEM_NAMESPACE}/`))
    throw usage("--output-certs needs the account of a Workload, not the host's own");
  return { account: account("output-certs", name), directory };
}
