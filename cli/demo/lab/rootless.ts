// The demo's rootless mode: each host is a loopback address, and explicit ports of its agent replace the redirect.
import { METRICS_PORT } from "#agent/api/schema/constants.ts";
import { addressOf, type DemoHost, ECHO_PORT, HTTP_PORT, UID } from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS, MISSING_FOR_NAMESPACES } from "#cli/demo/parts/privileges.ts";

export interface Target {
  readonly host: string;
  readonly port: number;
}

/** The services of bookstore.yaml, with their ports. */
const SERVICES = Object.entries({
  productpage: HTTP_PORT,
  details: HTTP_PORT,
  ratings: HTTP_PORT,
  reviews: HTTP_PORT,
  echo: ECHO_PORT,
});

/** One port for each pair of client and service: 20010 to 20304. No user has the uid in this mode; it only selects the port. */
const outboundPort = (uid: number, serviceIndex: number): number =>
  20_000 + 10 * (uid - UID.agent) + serviceIndex;
const INBOUND_HTTP_PORT = 19_080;

/** Where the program with this uid on this host connects to reach a service. With the redirect, that is the service itself. */
export function outboundTarget(from: DemoHost, uid: number, to: Target): Target {
  if (!IS_ROOTLESS) return to;
  const index = SERVICES.findIndex(([name, port]) => name === to.host && port === to.port);
  if (index < 0) throw new Error(`the rootless demo has no port for ${to.host}:${to.port}`);
  return { host: addressOf(from), port: outboundPort(uid, index) };
}

/** Where a client without an agent connects, so that the agent of this host handles its request for HTTP_PORT. */
export const inboundTarget = (host: DemoHost): Target => ({
  host: addressOf(host),
  port: IS_ROOTLESS ? INBOUND_HTTP_PORT : HTTP_PORT,
});

/** Options of the host's agent: see cli/options/demo-host.ts. Empty with the redirect. */
export function rootlessAgentOptions(host: DemoHost): readonly string[] {
  if (!IS_ROOTLESS) return [];
  const clients = [
    ...host.programs.map((name) => [name, UID[name]] as const),
    ["", UID.otherUser] as const,
  ];
  const ports = clients.flatMap(([workload, uid]) =>
    SERVICES.map(([name, port], i) => `${outboundPort(uid, i)}=${workload}>${name}:${port}`),
  );
  const address = addressOf(host);
  return [
    ...["--redirect", "none", "--workers", "1", "--metrics", `${address}:${METRICS_PORT}`],
    ...["--insecure-demo-address", address],
    ...[`${INBOUND_HTTP_PORT}=inbound:${HTTP_PORT}`, ...ports].map(
      (one) => `--insecure-demo-port=${one}`,
    ),
  ];
}

/** Environment of a bookstore program: its listen address and the URLs of the services that it calls. Empty with the redirect. */
export function rootlessEnvironment(from: DemoHost, uid: number): Record<string, string> {
  if (!IS_ROOTLESS) return {};
  const urlOf = (service: string): string => {
    const { host, port } = outboundTarget(from, uid, { host: service, port: HTTP_PORT });
    return `http://${host}:${port}`;
  };
  return {
    LISTEN_ADDRESS: addressOf(from),
    DETAILS_URL: urlOf("details"),
    REVIEWS_URL: urlOf("reviews"),
    RATINGS_URL: urlOf("ratings"),
    // fetch() would send these requests to the user's HTTP proxy.
    NO_PROXY: "*",
    no_proxy: "*",
  };
}

export const ROOTLESS_NOTICE = [
  `Rootless mode, because the demo runs without ${MISSING_FOR_NAMESPACES}. This mode exists only in the demo.`,
  "  The config server, the agents, mTLS and the policies are real. Each host is a loopback address,",
  "  and the programs reach their agents through explicit ports.",
  "  It does not separate local users: any user of this machine can use any workload's identity, or bypass the agents.",
  "  Root (sudo, or docker run --privileged) adds a network namespace for each host, the transparent redirect,",
  "  DNS names for services, identity by Unix user, and firewall rules that prevent a bypass.",
].join("\n");
