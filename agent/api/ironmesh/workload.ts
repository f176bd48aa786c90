// ironmesh.dev Workload: which local processes are who, and which services they back. Ours, not Istio's.
import * as z from "zod";
import { CGROUPS_MAX, isCgroupPath } from "../../base/net/cgroup-path.ts";
import { isUdpPort, portProtocolName } from "../schema/port-protocol.ts";
import { readinessProbe } from "../schema/probe.ts";
import {
  across,
  atLeast,
  cidr,
  dnsLabel,
  fields,
  isAddress,
  labels,
  list,
  nonEmpty,
  port,
} from "../schema/schema-parts.ts";
import { servicePortNumber, servicesWith } from "./workload-services.ts";

const id = (what: string) =>
  z.int().refine((v) => v >= 0 && v < 2 ** 32 - 1, { error: `must be a ${what}` });

const processes = fields(
  {
    user: z
      .string()
      .regex(/^[a-z_][a-z0-9_.-]{0,31}\$?$/i, "must be a user name")
      .optional()
      .describe("Name of the user they run as, looked up on the host. The usual choice."),
    uid: id("user id").optional().describe("The same by number, for users without a name."),
    gid: id("group id").optional().describe("Group they run as."),
    slice: z
      .string()
      .regex(/^[a-zA-Z0-9:_.\\-]{1,200}\.slice$/, "must be a slice such as `reviews.slice`")
      .optional()
      .describe("systemd slice they run in; it must exist and stay."),
    cgroups: z
      .array(z.string().refine(isCgroupPath, "must be a relative path such as `mesos/1f0c`"))
      .min(1, "must not be empty")
      .max(CGROUPS_MAX)
      .optional()
      .describe(
        "cgroups they run in, as paths below /sys/fs/cgroup. The deepest cgroup decides, and before any user. With cgroups v1 each needs a `net_cls.classid` of its own. See docs/tasks/platforms.md.",
      ),
    container: z
      .string()
      .regex(/^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/, "must be a container's name")
      .optional()
      .describe(
        "They are a container: its name in Docker or podman (`docker run --name`). See docs/tasks/containers.md.",
      ),
    agent: z
      .literal(true)
      .optional()
      .describe(
        "There are none: the workload is a gateway, and the hosts' agents serve the ports of the Gateways that select it by its labels.",
      ),
    others: z
      .literal(true)
      .optional()
      .describe(
        "All programs of the host that no other Workload names, root's and containers' too: for machines that run one app.",
      ),
    network: cidr
      .optional()
      .describe(
        "They are containers: the range of a network that is theirs alone (`172.18.0.0/16`), or one container's address (`172.17.0.5`, from `docker run --ip`). The narrowest range that holds a container decides, unless a Workload names it. See docs/tasks/containers.md.",
      ),
  },
  {
    notYet: {
      systemdUnit:
        "a unit's cgroup is new after each restart, so nothing can hold on to it; write the unit's `user`, or `slice`",
      mesosTask: "write a TaskWorkload (docs/tasks/platforms.md)",
    },
  },
).check(
  across((given, report) => {
    if (Object.keys(given).length !== 1)
      report(
        "must have exactly one of user, uid, gid, slice, cgroups, container, network, others, agent",
      );
  }),
);

const servicePort = fields({
  port: servicePortNumber,
  name: dnsLabel
    .optional()
    .describe(
      "Name of the port. One that begins with a protocol (`http-web`, `tcp-db`) tells it where `protocol` does not. Default: none.",
    ),
  targetPort: port.optional().describe("Port the app listens on. Default: `port`."),
  protocol: portProtocolName
    .optional()
    .describe(
      "HTTP, HTTP2, GRPC, GRPC-WEB: routed request by request; an app of all but HTTP is asked in HTTP/2 without TLS, whatever its client speaks. GRPC-WEB: the app speaks gRPC, and its clients may speak gRPC-Web; an app that speaks gRPC-Web itself is HTTP. TCP (also MONGO, MYSQL, REDIS): carried unread. TLS, HTTPS: the app terminates it; carried unread too, but for the server name that its clients ask for (`tls` routes, `connection.sni`). UDP: datagrams. Default: by `name`, else the first bytes decide, which delays server-first protocols. An app that reads `x-forwarded-client-cert` to know its caller needs one of these: on other ports the agent does not set it.",
    ),
  whileAgentIsDown: z
    .enum(["REFUSE", "OPEN"])
    .optional()
    .describe(
      "What the host does with connections to the app's port while its agent does not run. REFUSE: resets them. OPEN: the app gets them in plaintext, past mTLS and every policy, so choose it only where an outage is worse than that. Needs nft 1.0 and Linux 5.12 on the host, which otherwise refuses. Not for UDP. Default: REFUSE.",
    ),
}).check(
  across((given, report) => {
    if (given.whileAgentIsDown === "OPEN" && isUdpPort(given))
      report("cannot be OPEN for UDP", "whileAgentIsDown");
  }),
);

export const workloadSpec = fields({
  hosts: list(nonEmpty)
    .check(
      across((hosts, report) => {
        if (hosts.length === 0) report("must not be empty: name the hosts it runs on");
        hosts.forEach((host, i) => {
          if (hosts.indexOf(host) !== i) report("is named twice", i);
        });
      }),
    )
    .optional()
    .describe("Hosts it runs on, by the names they joined with. Required without `hostSelector`."),
  hostSelector: fields({
    matchLabels: labels
      .check(
        across((given, report) => {
          if (Object.keys(given).length === 0) report("must not be empty: name at least one label");
        }),
      )
      .describe("A host must have all of these labels."),
  })
    .optional()
    .describe(
      "It also runs on every host with these labels, including hosts that join later. Operators set host labels, in a join token or with `meshctl host set`. See docs/tasks/scaling-groups.md.",
    ),
  serviceAccount: dnsLabel.describe(
    "Who it is: its identity is spiffe://TRUST_DOMAIN/ns/NAMESPACE/sa/SERVICE_ACCOUNT. The hosts must be granted it (`meshctl grant`).",
  ),
  process: processes.describe("Which processes on those hosts are this workload: exactly one way."),
  address: z
    .enum(["host", "loopback"])
    .optional()
    .describe(
      "Where the app listens: on the host's addresses (`host`, the default) or only on 127.0.0.1 or ::1 (`loopback`).",
    ),
  services: servicesWith(servicePort)
    .optional()
    .describe("Services it backs. Default: none, it only calls others."),
  ports: z
    .record(nonEmpty, port)
    .optional()
    .describe(
      "Where the app listens for ServiceEntries whose `workloadSelector` picks it: the name of the entry's port to the port here. Default: the entry's `targetPort`.",
    ),
  probe: readinessProbe
    .optional()
    .describe(
      "How the hosts' agents ask the app whether it is ready. Its services lead no calls to a host until it is. Default: they always do.",
    ),
  numTrustedProxies: z
    .int()
    .min(1)
    .max(16)
    .optional()
    .describe(
      "How many proxies stand before the app on the way of its clients, and add the address that called them to `x-forwarded-for`. Policies then know where a request began (`remoteIpBlocks`, `remote.ip`), and each client has a share of its own in a ConcurrencyLimit and at the agent's limit of connections. Whoever can call the app past those proxies can write what he likes there: let policies admit only them. Default: none, and the address of the connection counts.",
    ),
  proxyProtocol: z
    .boolean()
    .optional()
    .describe(
      "For a gateway behind a load balancer that says by PROXY protocol (version 1 or 2) where each client came from. Policies, limits, logs and `x-forwarded-for` then have that address. Connections without such a header are refused, so let only the balancer reach the ports. Default false.",
    ),
  publicAddress: cidr
    .check(
      across((text, report) => {
        if (!isAddress(text)) report("must be an IP address");
      }),
    )
    .optional()
    .describe(
      "For a gateway between networks: where hosts of other networks reach it, if not at the address of its one host, as behind NAT. See docs/tasks/gateways.md, Two sites.",
    ),
  weight: atLeast(1)
    .optional()
    .describe("Share of traffic among the endpoints of its services. Default 1."),
}).check(
  across(({ publicAddress, hosts, hostSelector, process: served }, report) => {
    if (hosts === undefined && hostSelector === undefined)
      report("is missing: name the hosts it runs on, or write a `hostSelector`", "hosts");
    if (publicAddress === undefined) return;
    if (served.agent !== true) report("is for `process: {agent: true}` alone", "publicAddress");
    else if (hosts?.length !== 1 || hostSelector !== undefined)
      report("is one host's: write a Workload for each gateway", "publicAddress");
  }),
);

/** As an operator writes it. */
export type WrittenWorkloadSpec = z.infer<typeof workloadSpec>;
/** As readWorkload() returns it. The config server turns `hostSelector` into `hosts`, so agents never see a selector. */
export type WorkloadSpec = WrittenWorkloadSpec & { hosts: string[] };
