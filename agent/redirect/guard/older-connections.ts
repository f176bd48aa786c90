// Lists the TCP connections that were open before their destination was declared (ADR 97). They
// were never redirected, so the guard lets them continue (egress.ts).
//
// Rule: a connection is listed only between the redirect and the guard of its destination. Later,
// a connection without a conntrack entry may be a redirected one. The list lives in the guard's
// tables, so it survives agents, and a table that is recreated gets it from the other one.
import { ok, type Result } from "#agent/base/result.ts";
import type { ConnectionEnds, ConntrackSocket, End } from "#agent/os/netlink/conntrack-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { withMessage } from "#agent/os/process/exec-error.ts";
import { nftElement } from "#agent/redirect/backends/nft.ts";
import { readSet, readTable, type TableView } from "#agent/redirect/backends/nft-kernel.ts";
import { CONNECTIONS_MAX } from "#agent/redirect/guard/rules/egress.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { GuardPlan, RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { NO_OLDER, type OlderChange } from "./commands.ts";
import { endOf, endsOf, isAtListener, keyOf, listSockets, type SocketLine } from "./sockets.ts";

export interface OlderDeps {
  readonly runner: Runner;
  /** Absent where the rules belong to another network namespace than this process. */
  readonly conntrack: Pick<ConntrackSocket, "lookup" | "listDirect"> | undefined;
}

/** Destinations that are being declared. */
export interface Declared {
  readonly endpoints: readonly AddressPort[];
  /** TCP ports of this host. */
  readonly ports: readonly number[];
  /** The endpoints that are new to containers. For a new bridge, these are all endpoints. */
  readonly forContainers: readonly AddressPort[];
}

/** A connection as an element of the guard's sets. */
export const elementOf = ({ from, to }: ConnectionEnds): string =>
  [from.address, to.address, from.port, to.port].join(" . ");

function endsOfElement(element: string): ConnectionEnds {
  const [from = "", to = "", fromPort, toPort] = element.split(" . ");
  return {
    from: { address: from, port: Number(fromPort) },
    to: { address: to, port: Number(toPort) },
  };
}

const TABLES = [GUARD_TABLE.owned, GUARD_TABLE.copy];
const SETS = ["older_ip", "older_ip6"];
/** Above this length, ended connections are removed before new ones are added. */
const PRUNE_ABOVE = 1_024;
/** Above this number of destinations, ss lists all sockets. */
const FILTER_TERMS_MAX = 100;

/** Reads the list from the kernel. */
export async function readOlder(runner: Runner): Promise<Result<ReadonlySet<string>, string>> {
  const elements = new Set<string>();
  const reads = TABLES.flatMap((table) => SETS.map((name) => readSet(runner, table, name)));
  for (const set of await Promise.all(reads)) {
    if (!set.ok) return withMessage(set);
    for (const element of set.value) elements.add(element);
  }
  return ok(elements);
}

/** The list for a whole plan: the kernel's, plus connections to destinations not yet guarded. */
export async function olderForPlan(
  { endpoints, guard }: RedirectPlan,
  deps: OlderDeps,
): Promise<Result<OlderChange, string>> {
  const views: TableView[] = [];
  for (const view of await Promise.all(TABLES.map((table) => readTable(deps.runner, table)))) {
    if (!view.ok && view.error.code !== "not_installed") return withMessage(view);
    if (view.ok && view.value !== undefined) views.push(view.value);
  }
  const isIn = (set: string, element: string): boolean =>
    views.some(({ sets }) => sets.get(set)?.has(element) === true);
  const added = endpoints.filter(([address, port]) =>
    ["endpoints_ip", "endpoints_ip6"].every((set) => !isIn(set, nftElement(address, "tcp", port))),
  );
  const hasNewBridge = guard.containerBridges.some((name) => !isIn("bridges", name));
  const declared = {
    endpoints: added,
    ports: guard.tcpPorts.filter((port) => !isIn("tcp_ports", `${port}`)),
    forContainers: hasNewBridge ? endpoints : added,
  };
  const found = await findOlder(declared, guard, deps);
  if (!found.ok) return found;
  // The owned table comes first, because a saved firewall may have loaded an outdated copy. A table
  // receives its list before its destinations, so a table without destinations may lack the list.
  const source = views.find(({ sets }) =>
    ["endpoints_ip", "endpoints_ip6", "tcp_ports"].some((set) => (sets.get(set)?.size ?? 0) > 0),
  );
  const listed = SETS.flatMap((set) => [...(source?.sets.get(set) ?? [])]);
  return await extended(listed, found.value, deps);
}

/** The change of the list when only endpoints are added. */
export async function olderForEndpoints(
  endpoints: readonly AddressPort[],
  guard: GuardPlan,
  deps: OlderDeps,
): Promise<Result<OlderChange, string>> {
  const found = await findOlder({ endpoints, ports: [], forContainers: endpoints }, guard, deps);
  if (!found.ok) return found;
  if (found.value.length === 0) return ok(NO_OLDER);
  const listed = await readOlder(deps.runner);
  if (!listed.ok) return listed;
  const all = await extended([...listed.value], found.value, deps);
  return all.ok
    ? ok({ ended: all.value.ended, open: all.value.open.filter((one) => !listed.value.has(one)) })
    : all;
}

/** Connections beyond the sets' size are left out, so the guard resets them. */
async function extended(
  listed: readonly string[],
  found: readonly ConnectionEnds[],
  { runner, conntrack }: OlderDeps,
): Promise<Result<OlderChange, string>> {
  const ended = new Set<string>();
  if (found.length > 0 && listed.length > PRUNE_ABOVE) {
    const sockets = await listSockets(runner);
    if (!sockets.ok) return sockets;
    const alive = new Set(sockets.value.map((socket) => elementOf(endsOf(socket))));
    for (const element of listed)
      if (!alive.has(element) && conntrack?.lookup(endsOfElement(element)) !== "direct")
        ended.add(element);
  }
  const open = new Set([...listed.filter((one) => !ended.has(one)), ...found.map(elementOf)]);
  return ok({ open: [...open].slice(0, CONNECTIONS_MAX), ended: [...ended] });
}

/** Finds the connections that lead directly to destinations which the guard does not cover yet. */
async function findOlder(
  declared: Declared,
  guard: GuardPlan,
  deps: OlderDeps,
): Promise<Result<readonly ConnectionEnds[], string>> {
  const local = await findLocal(declared, guard, deps);
  const ends = tcpEnds(declared.forContainers);
  if (!local.ok || ends.length === 0 || guard.containerBridges.length === 0) return local;
  // Containers' sockets are in other namespaces, so only conntrack knows their connections.
  return ok([...local.value, ...((await deps.conntrack?.listDirect(ends)) ?? [])]);
}

async function findLocal(
  declared: Declared,
  guard: GuardPlan,
  { runner, conntrack }: OlderDeps,
): Promise<Result<readonly ConnectionEnds[], string>> {
  const terms = [
    ...tcpEnds(declared.endpoints).map(({ address, port }) => `dst [${address}]:${port}`),
    ...declared.ports.map((port) => `sport = :${port} or dport = :${port}`),
  ];
  if (terms.length === 0) return ok([]);
  const sockets = await listSockets(runner, terms.length > FILTER_TERMS_MAX ? [] : terms);
  if (!sockets.ok) return sockets;
  const byEntry = Map.groupBy(
    clientsOf(sockets.value, declared, guard),
    (socket) => conntrack?.lookup(endsOf(socket)) ?? "none",
  );
  const direct = (byEntry.get("direct") ?? []).map(endsOf);
  // An idle connection may predate conntrack, or have outlived its entry. But if the destination
  // was declared once before, an agent may have the other end, or have closed it.
  const idle = (byEntry.get("none") ?? []).filter((one) => !one.isConnecting && !one.hasPeerEnded);
  if (idle.length === 0) return ok(direct);
  const ofAgent = await listSockets(
    runner,
    guard.listenerPorts.map(([first, last]) => `( sport >= :${first} and sport <= :${last} )`),
  );
  if (!ofAgent.ok) return ofAgent;
  const redirected = new Set(
    ofAgent.value.filter((one) => isAtListener(one, guard)).map(({ peer }) => keyOf(endOf(peer))),
  );
  return ok([...direct, ...idle.map(endsOf).filter(({ from }) => !redirected.has(keyOf(from)))]);
}

/** Other programs' sockets that are connected to the declared destinations. */
function clientsOf(
  sockets: readonly SocketLine[],
  { endpoints, ports }: Declared,
  { agentUid }: GuardPlan,
): SocketLine[] {
  const keys = new Set(tcpEnds(endpoints).map(keyOf));
  const all = new Set(sockets.map((socket) => elementOf(endsOf(socket))));
  return sockets.filter((socket) => {
    const { from, to } = endsOf(socket);
    const isToApp = ports.includes(to.port) && all.has(elementOf({ from: to, to: from }));
    return socket.uid !== agentUid && (isToApp || keys.has(keyOf(to)));
  });
}

const tcpEnds = (endpoints: readonly AddressPort[]): End[] =>
  endpoints.flatMap(([address, port, protocol]) => (protocol === "udp" ? [] : [{ address, port }]));
