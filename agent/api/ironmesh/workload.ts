// Schema of ironmesh.dev Workload, which gives local processes an identity and declares the
// services that they back. Istio has no such kind.

import * as z from "zod";
import { SERVICE_PROBES_MAX } from "#agent/api/schema/constants.ts";
import { isOpaquePort, isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { readinessProbe } from "#agent/api/schema/probe.ts";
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
  portProtocolName,
  repeats,
} from "#agent/api/schema/schema-parts.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { CGROUPS_MAX, isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import { dynamicRangesOf } from "./dynamic-ports.ts";
import { servicePortNumber, servicesWith } from "./workload-services.ts";

const id = (what: string) =>
  z.int().refine((v) => v >= 0 && v < 2 ** 32 - 1, { error: `must be a ${what}` });

const processes = fields(
  {
    user: z
      .string()
      .regex(/^[a-z_][a-z0-9_.-]{0,31}\$?$/i, "must be a user name")
      .optional()
      .describe(
        "Name of the user that the processes run as, resolved on the host. This is the usual choice.",
      ),
    uid: id("user id").optional().describe("Numeric user id, for users without a name."),
    gid: id("group id").optional().describe("Numeric id of the group that the processes run as."),
    slice: z
      .string()
      .regex(/^[a-zA-Z0-9:_.\\-]{1,200}\.slice$/, "must be a slice such as `reviews.slice`")
      .optional()
      .describe("systemd slice that the processes run in. It must exist and must not be removed."),
    cgroups: z
      .array(z.string().refine(isCgroupPath, "must be a relative path such as `mesos/1f0c`"))
      .min(1, "must not be empty")
      .max(CGROUPS_MAX)
      .optional()
      .describe(
        "cgroups that the processes run in, as paths below /sys/fs/cgroup. The deepest cgroup wins, and takes precedence over any user. With cgroups v1, each needs its own `net_cls.classid`. See docs/tasks/schedulers.md.",
      ),
    container: z
      .string()
      .regex(/^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/, "must be a container's name")
      .optional()
      .describe(
        "Name of a Docker or podman container (`docker run --name`). See docs/tasks/containers.md.",
      ),
    agent: z
      .literal(true)
      .optional()
      .describe(
        "Makes the workload a gateway without processes of its own. The agents of its hosts serve the Gateways that select it by its labels.",
      ),
    others: z
      .literal(true)
      .optional()
      .describe(
        "All processes on the host that no other Workload selects, including root's and those in containers. For machines that run one app.",
      ),
    network: cidr
      .optional()
      .describe(
        "Selects containers by address: the range of a dedicated network (`172.18.0.0/16`), or one container's address (`172.17.0.5`, from `docker run --ip`). The narrowest matching range wins, unless a Workload selects the container by name. See docs/tasks/containers.md.",
      ),
  },
  {
    notYet: {
      systemdUnit:
        "systemd recreates a unit's cgroup on each restart, so rules cannot match it; write the unit's `user`, or `slice`",
      mesosTask: "write a TaskWorkload (/usr/share/doc/ironmesh/docs/tasks/schedulers.md)",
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
      "Name of the port. A protocol prefix (`http-web`, `tcp-db`) sets the protocol if `protocol` is absent. Default: none.",
    ),
  targetPort: port.optional().describe("Port the app listens on. Default: `port`."),
  protocol: portProtocolName
    .optional()
    .describe(
      "HTTP, HTTP2, GRPC, GRPC-WEB: routed per request. For all but HTTP, the app receives cleartext HTTP/2, regardless of the client's protocol. GRPC-WEB: the app uses gRPC, and clients may use gRPC-Web. Choose HTTP for an app that implements gRPC-Web itself. TCP (also MONGO, MYSQL, REDIS): forwarded as opaque bytes. TLS, HTTPS: the app terminates TLS, and the agent reads only the SNI (`tls` routes, `connection.sni`). UDP: datagrams. Default: taken from `name`, otherwise detected from the first bytes, which delays server-first protocols. An app that identifies clients by `x-forwarded-client-cert` needs a declared protocol, because the agent does not set that header on other ports.",
    ),
  whileAgentIsDown: z
    .enum(["REFUSE", "OPEN"])
    .optional()
    .describe(
      "Handling of connections to the app's port while the agent is not running. REFUSE: they wait while systemd restarts the agent, and are otherwise reset. OPEN: they reach the app in plaintext, bypassing mTLS and every policy, so choose it only if an outage is worse. OPEN needs nft 1.0 and Linux 5.12, and other hosts fall back to REFUSE. Not for UDP. Default: REFUSE.",
    ),
}).check(
  across((given, report) => {
    if (given.whileAgentIsDown === "OPEN" && isUdpPort(given))
      report("cannot be OPEN for UDP", "whileAgentIsDown");
  }),
);

const headless = z
  .boolean()
  .optional()
  .describe(
    "The service's names resolve to the addresses of its hosts, ready or not, and HOST.NAME.NAMESPACE.mesh to that of one host. For programs that bind to their own name or connect to each peer, such as ZooKeeper. Connections get mTLS and policies, but no routes or load balancing. Default false: the names resolve to a virtual IP.",
  );

const serviceProbe = readinessProbe
  .optional()
  .describe(
    "Readiness probe for this service alone, instead of the Workload's `probe`. Services on one port can then have different endpoints, such as a database's primary and its replicas. See docs/tasks/databases.md. Default: the Workload's `probe`.",
  );

const closeConnectionsWhenUnready = z
  .boolean()
  .optional()
  .describe(
    "Resets the service's connections to an endpoint when its probe fails, or when its host is down for `periodSeconds` times `failureThreshold`. Drains reset nothing, and connections to a host's own address stay open. Needs a probe, and ports with an opaque protocol such as TCP. Default false: open connections continue.",
  );

export const workloadApi = z
  .enum(["JWT", "X509_AND_JWT"])
  .optional()
  .describe(
    "Lets the processes use the SPIFFE Workload API. JWT: they receive JWT-SVIDs and bundles. X509_AND_JWT: they also receive the account's certificate and private key. See docs/tasks/spiffe.md. Default: the API denies them.",
  );

export const hostList = list(nonEmpty).check(
  across((hosts, report) => {
    if (hosts.length === 0) report("must not be empty: name the hosts it runs on");
    const isRepeated = repeats();
    for (const [i, host] of hosts.entries()) if (isRepeated(host)) report("is named twice", i);
  }),
);

export const hostSelector = fields({
  matchLabels: labels
    .check(
      across((given, report) => {
        if (Object.keys(given).length === 0) report("must not be empty: name at least one label");
      }),
    )
    .describe("A host must have all of these labels."),
});

export const workloadSpec = fields({
  hosts: hostList
    .optional()
    .describe(
      "Hosts that the workload runs on, by the names they joined with. Required without `hostSelector`.",
    ),
  hostSelector: hostSelector
    .optional()
    .describe(
      "The workload also runs on every host with these labels, including hosts that join later. Operators set host labels in a join token or with `meshctl host set`. See docs/tasks/scaling-groups.md.",
    ),
  serviceAccount: dnsLabel.describe(
    "Sets the workload's identity: spiffe://TRUST_DOMAIN/ns/NAMESPACE/sa/SERVICE_ACCOUNT. The hosts must be granted the account (`meshctl host grant`).",
  ),
  process: processes.describe(
    "Selects the workload's processes on those hosts. Set exactly one field.",
  ),
  workloadApi,
  address: z
    .enum(["host", "loopback"])
    .optional()
    .describe(
      "Where the app listens: on the host's addresses (`host`, the default) or only on 127.0.0.1 or ::1 (`loopback`). Other hosts reach a port on loopback only if an ALLOW policy admits them. It is STRICT, unless a PeerAuthentication's `portLevelMtls` names it.",
    ),
  services: servicesWith(servicePort, {
    headless,
    probe: serviceProbe,
    closeConnectionsWhenUnready,
  })
    .check(
      across((services, report) => {
        for (const [i, { headless: isHeadless, ports }] of services.entries())
          for (const [at, { port: number, targetPort = number }] of ports.entries())
            if (isHeadless === true && targetPort !== number)
              report(
                "must equal `port` in a headless service, whose clients dial the app's own port",
                i,
                "ports",
                at,
                "targetPort",
              );
      }),
    )
    .optional()
    .describe("Services that the workload backs. Default: none, so it is only a client."),
  dynamicPorts: z
    .string()
    .refine(
      (text) => dynamicRangesOf(text).length > 0,
      "must be `ALL` or a range such as `32768-60999`",
    )
    .optional()
    .describe(
      "`ALL`, or a range such as `32768-60999`. Each TCP port in it on which the processes listen gets mTLS and the workload's policies, as opaque TCP. Other programs' ports are not redirected. Needs `user` or `uid` in `process`. See docs/tasks/workloads.md. Default: none.",
    ),
  ports: z
    .record(nonEmpty, port)
    .optional()
    .describe(
      "The app's ports for ServiceEntries whose `workloadSelector` selects it. Maps the entry's port name to a local port. Default: the entry's `targetPort`.",
    ),
  probe: readinessProbe
    .optional()
    .describe(
      "Readiness probe that each host's agent runs against the app. A new endpoint receives no traffic until the app is ready. Default: always ready.",
    ),
  numTrustedProxies: z
    .int()
    .min(1)
    .max(16)
    .optional()
    .describe(
      "Number of proxies in front of the app that append their client's address to `x-forwarded-for`. Policies then see the original client (`remoteIpBlocks`, `remote.ip`). Each client also gets its own share of a ConcurrencyLimit and of the agent's connection limit. A client that bypasses the proxies can forge the header, so use policies to admit only the proxies. Default: none, and the connection's address is used.",
    ),
  proxyProtocol: z
    .boolean()
    .optional()
    .describe(
      "For a gateway behind a load balancer that sends the PROXY protocol (version 1 or 2). Policies, limits, logs and `x-forwarded-for` then use the client address in that header. Connections without the header are rejected, so let only the balancer reach the ports. Default false.",
    ),
  publicAddress: cidr
    .check(
      across((text, report) => {
        if (!isAddress(text)) report("must be an IP address");
      }),
    )
    .optional()
    .describe(
      "For a gateway between networks: the address at which other networks reach it, if that differs from its host's address (NAT). See docs/tasks/egress-and-sites.md, Two sites.",
    ),
  weight: atLeast(1)
    .optional()
    .describe("Load-balancing weight among the endpoints of its services. Default 1."),
}).check(
  across(({ services = [], process: served }, report) => {
    for (const [i, service] of services.entries()) {
      if (service.export !== true) continue;
      const path = ["services", i, "export"];
      if (served.agent === true)
        report("is not allowed for a gateway: export the services behind it", ...path);
      else if (service.headless === true)
        report("needs a virtual IP: export a second service that is not headless", ...path);
    }
  }),
  across(({ services = [], probe: common }, report) => {
    if (services.filter(({ probe }) => probe !== undefined).length > SERVICE_PROBES_MAX)
      report(`must have at most ${SERVICE_PROBES_MAX} probes: split the Workload`, "services");
    for (const [i, service] of services.entries()) {
      const reject = (field: string, reason: string) => report(reason, "services", i, field);
      const { probe = common, headless: isHeadless, ports } = service;
      if (isHeadless === true && service.probe !== undefined)
        reject("probe", "has no effect in a headless service, whose names list all hosts");
      if (service.closeConnectionsWhenUnready !== true) continue;
      const field = "closeConnectionsWhenUnready";
      if (isHeadless === true) reject(field, "needs a virtual IP: remove `headless`");
      else if (probe === undefined) reject(field, "needs a `probe` in the service or the Workload");
      else if (probe.initialDelaySeconds)
        reject(
          field,
          "would reject connections after each start of the agent: remove the probe's `initialDelaySeconds`",
        );
      if (!ports.every(isOpaquePort))
        reject(field, "applies only to opaque connections: write `protocol: TCP` in each port");
    }
  }),
  across(({ dynamicPorts, process: { user, uid }, probe, services = [] }, report) => {
    if (dynamicPorts === undefined) return;
    if (user === undefined && uid === undefined)
      report("needs `user` or `uid` in `process`: give the app a user of its own", "dynamicPorts");
    const check = (one: typeof probe, ...path: (string | number)[]): void => {
      const probed = (one?.httpGet ?? one?.tcpSocket ?? one?.grpc)?.port ?? 0;
      const isDeclared = services.some(({ ports }) =>
        ports.some((own) => (own.targetPort ?? own.port) === probed && !isUdpPort(own)),
      );
      if (!isDeclared && isInRanges(dynamicRangesOf(dynamicPorts), probed))
        report(`cannot reach the dynamic port ${probed}: declare it in \`services\``, ...path);
    };
    check(probe, "probe");
    for (const [i, service] of services.entries()) check(service.probe, "services", i, "probe");
  }),
  across(({ publicAddress, hosts, hostSelector, process: served, workloadApi: api }, report) => {
    if (hosts === undefined && hostSelector === undefined)
      report("is missing: name the hosts it runs on, or write a `hostSelector`", "hosts");
    if (api !== undefined && served.agent === true)
      report("is not allowed for a gateway, which has no processes", "workloadApi");
    if (publicAddress === undefined) return;
    if (served.agent !== true)
      report("is allowed only with `process: {agent: true}`", "publicAddress");
    else if (hosts?.length !== 1 || hostSelector !== undefined)
      report("applies to a single host: write a Workload for each gateway", "publicAddress");
  }),
);

/** As an operator writes it. */
export type WrittenWorkloadSpec = z.infer<typeof workloadSpec>;
/** As readWorkload() returns it. The config server turns `hostSelector` into `hosts`, so agents never see a selector. */
export type WorkloadSpec = WrittenWorkloadSpec & { hosts: string[] };

export const workloadSchema = {
  spec: workloadSpec,
  description:
    "Gives processes on mesh hosts an identity and declares the services that they back. Subsets and selectors match the labels in `metadata.labels`, such as `app` and `version`. Only declared ports are reachable over the mesh.",
  example: "workloads.yaml",
};
