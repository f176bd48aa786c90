// Checks this host's workloads: whether their apps listen where the agent dials them, and as which
// user.
import { isLoopback } from "#agent/base/net/ip-text.ts";
import {
  areContainers,
  type InboundPort,
  type LocalWorkload,
} from "#agent/policy/local-workload.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import type { Listening } from "#cli/check/reading/sockets.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error } = findingsFor("workloads");

export function checkWorkloads(facts: Facts): readonly Finding[] {
  const missing = (agentOf(facts)?.status.redirect.missing ?? []).map((text) =>
    warning(
      "missing",
      `${text}: no process has its identity until then; the agent checks every second`,
      "create it (useradd -r USER; systemctl enable --now SLICE; docker start CONTAINER), or correct the Workload's `process`; for a task see /usr/share/doc/ironmesh/docs/tasks/schedulers.md",
    ),
  );
  const conflicts = (agentOf(facts)?.status.redirect.conflicts ?? []).map((text) =>
    error(
      "conflict",
      text,
      "correct the Workload's `process` or port; for a task see /usr/share/doc/ironmesh/docs/tasks/schedulers.md; the other Workloads are not affected",
    ),
  );
  return [...missing, ...conflicts, ...listeners(facts)];
}

const isBridged = ({ namespace, name }: LocalWorkload, facts: Facts): boolean =>
  agentOf(facts)?.status.redirect.bridged?.includes(`${namespace}/${name}`) === true;

function listeners(facts: Facts): readonly Finding[] {
  const workloads = agentOf(facts)?.snapshot?.workloads;
  if (workloads === undefined) return [];
  if (workloads.length === 0)
    return [ok("none", "no Workload names this host: it is only a client")];
  return workloads.flatMap((workload) => {
    const findings = workload.ports.flatMap((port) => [
      ...undeclared(workload, port),
      ...checkPort(workload, port, facts),
    ]);
    if (findings.length > 0) return findings;
    const ports = workload.ports.map(({ appPort }) => appPort).join(", ");
    const title = `${workload.namespace}/${workload.name}`;
    return [
      ok("listening", ports === "" ? `${title} backs no port` : `${title} listens on ${ports}`),
    ];
  });
}

function checkPort(
  workload: LocalWorkload,
  { appAddress, appPort, protocol: appProtocol, isPublished }: InboundPort,
  facts: Facts,
): readonly Finding[] {
  const title = `${workload.namespace}/${workload.name}`;
  const transport = appProtocol === "udp" ? "udp" : "tcp";
  const here = facts.sockets.filter(
    ({ protocol, port }) => protocol === transport && port === appPort,
  );
  // A container runtime may publish a port by NAT alone.
  const hasNetwork = areContainers(workload.selector) || isBridged(workload, facts);
  if (here.length === 0 && isPublished === true && hasNetwork) return [];
  if (here.length === 0)
    return [
      warning(
        "not-listening",
        `nothing listens on ${transport === "udp" ? "UDP " : ""}port ${appPort} of ${title}: ${transport === "udp" ? "datagrams to it are lost" : "calls to it are refused"}`,
        "start the app, or correct the Workload's targetPort",
      ),
    ];
  const reached = here.filter(({ address }) => isReached(address, appAddress));
  if (reached.length === 0)
    return [
      error(
        "address",
        `${title} listens on ${here.map(({ address }) => address).join(", ")}:${appPort}, but the agent connects to ${appAddress}`,
        isLoopback(here[0]?.address ?? "")
          ? "`address: loopback` in the Workload, or have the app listen on 0.0.0.0"
          : "have the app listen on 0.0.0.0",
      ),
    ];
  return reached.flatMap((socket) => owner(workload, title, socket));
}

/** An agent can assert a client's identity only on ports where it parses all traffic. */
const undeclared = (
  { namespace, name }: LocalWorkload,
  { appPort, protocol }: InboundPort,
): readonly Finding[] =>
  protocol !== "auto"
    ? []
    : [
        warning(
          "protocol",
          `port ${appPort} of ${namespace}/${name} has no protocol: its app does not receive the client's identity (x-forwarded-client-cert), and rate limits skip clients that do not start with HTTP`,
          "set `protocol: HTTP` (or HTTP2, GRPC, TCP) at that port in the Workload",
        ),
      ];

/** `::` also accepts IPv4 unless the app disables that, which /proc/net does not show. */
const isReached = (listens: string, dialled: string): boolean =>
  listens === dialled ||
  (isLoopback(listens) && isLoopback(dialled)) ||
  listens === "::" ||
  (listens === "0.0.0.0" && !dialled.includes(":"));

/** Only a uid selector can be compared, because the socket table has nothing else. */
function owner(
  { selector }: LocalWorkload,
  title: string,
  { uid, port }: Listening,
): readonly Finding[] {
  if (selector.is !== "uid" || selector.uid === uid) return [];
  return [
    warning(
      "owner",
      `port ${port} of ${title} is served by uid ${uid}, and the Workload is uid ${selector.uid}: that process's calls lack the identity of ${title}`,
      `run the app as uid ${selector.uid}, or name its user in the Workload`,
    ),
  ];
}
