// Adds the open TCP connections that bypass the agent to its record of calls. They are older than
// their port's declaration or than `--mode all`, so only the kernel knows them. A change can still
// reset them, or refuse their client's next connection.

import type { CallRecord, ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import { type Timers, within } from "#agent/base/clock.ts";
import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import { ok, type Result } from "#agent/base/result.ts";
import { mergeRecords } from "#agent/observe/calls/merge-records.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { ProcessSelector } from "#agent/policy/local-workload.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { listBypasses } from "#agent/redirect/guard/bypasses.ts";
import { endOf, keyOf, readSockets, type SocketLine } from "#agent/redirect/guard/sockets.ts";
import { portsOf } from "#agent/redirect/old-connections.ts";
import type { RedirectSettings } from "#agent/redirect/redirect-input.ts";

/** The server waits 3 s for the whole record. */
const LIST_WITHIN_MS = 2_000;
const TCP = { protocol: "tcp", isTls: false, isBypass: true } as const;

export interface BypassDeps {
  readonly snapshot: Pick<Snapshot, "workloads" | "host">;
  readonly settings: Pick<RedirectSettings, "agentUid" | "mode" | "exclusions">;
  readonly runner: Runner;
  readonly timers: Timers;
  uidOf(user: string): number | undefined;
}

type Found = Result<ConnectionAttributes[], string>;

/** If the kernel's list is missing, the record says that it lacks some calls. */
export async function withBypasses(
  reading: Promise<Result<CallRecord, string>>,
  deps: BypassDeps,
): Promise<Result<CallRecord, string>> {
  const listing = Promise.all([listInbound(deps), listOutbound(deps)]);
  const [record, lists] = await Promise.all([
    reading,
    within(deps.timers, LIST_WITHIN_MS, listing),
  ]);
  const groups = (lists ?? [])
    .flatMap((list) => (list.ok ? list.value : []))
    .map((connection) => ({ connection, calls: [{ count: 1, perSecond: 0, idleMs: 0 }] }));
  const dropped = lists?.every((list) => list.ok) ? 0 : 1;
  if (!record.ok || groups.length + dropped === 0) return record;
  return ok(mergeRecords([record.value, { groups, dropped, overMs: 0 }]));
}

async function listInbound({ snapshot, settings, runner }: BypassDeps): Promise<Found> {
  const guarded = { ports: portsOf(snapshot).others, portConflicts: snapshot.host.portConflicts };
  const listed = await listBypasses(guarded, settings.agentUid, runner);
  if (!listed.ok) return listed;
  const found = listed.value.flatMap(({ app, caller }) => {
    const [{ address: destination, port }, source] = [endOf(app), endOf(caller).address];
    return snapshot.workloads
      .filter(({ ports }) => ports.some(({ appPort }) => appPort === port))
      .map(({ namespace, name }) => ({
        workload: `${namespace}/${name}`,
        port,
        source,
        destination,
      }));
  });
  return ok(found.map((connection) => ({ ...TCP, side: "inbound", ...connection })));
}

/** Follows planAll() in agent/redirect/plan/plan.ts. */
async function listOutbound({ snapshot, settings, runner, uidOf }: BypassDeps): Promise<Found> {
  if (settings.mode !== "all") return ok([]);
  const { code, stdout, stderr } = await runner.run(["ss", "-Htnae"]);
  if (code !== 0) return { ok: false, error: stderr };
  const { agentUid, exclusions } = settings;
  const sockets = readSockets(stdout);
  const served = new Set(sockets.flatMap((s) => (s.isListening ? endOf(s.local).port : [])));
  // The other end of a redirected or a local connection is a socket of this host.
  const peers = new Set(sockets.map(({ peer }) => keyOf(endOf(peer))));
  const excluded = addressBlocks([...exclusions.cidrs, ...snapshot.host.addresses]);
  const found = sockets.flatMap((socket): ConnectionAttributes | [] => {
    const [from, { address, port }] = [endOf(socket.local), endOf(socket.peer)];
    const isEnding = socket.isClosed || socket.hasPeerEnded || socket.isConnecting;
    if (isEnding || served.has(from.port) || peers.has(keyOf(from))) return [];
    if ([agentUid, ...exclusions.uids].includes(socket.uid) || exclusions.ports.includes(port))
      return [];
    if (isLoopback(address) || isVirtual(address) || excluded.has(address)) return [];
    const owner = snapshot.workloads.find(({ selector }) => selects(selector, socket, uidOf));
    const workload = owner === undefined ? "" : `${owner.namespace}/${owner.name}`;
    const caller = (owner ?? snapshot.host).identity;
    return { ...TCP, side: "outbound", workload, caller, port, destination: address };
  });
  return ok(found);
}

/** The kernel does not list a socket's group, so those connections count as the host's. */
function selects(
  selector: ProcessSelector,
  { uid, cgroup }: SocketLine,
  uidOf: BypassDeps["uidOf"],
): boolean {
  if (selector.is === "uid") return selector.uid === uid;
  if (selector.is === "user") return uidOf(selector.user) === uid;
  const names =
    selector.is === "cgroups" ? selector.cgroups : selector.is === "slice" ? [selector.slice] : [];
  return names.some((name) => `${cgroup}/`.includes(`/${name.replace(/^\//, "")}/`));
}
