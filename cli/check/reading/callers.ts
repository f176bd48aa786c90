// Finds local programs whose mesh calls fail or get the wrong identity, because of how they were
// started.

import { readText } from "#agent/io/host-files.ts";
import { runProgram } from "#agent/io/program.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";
import { isSystemdHost } from "#cli/service/system.ts";
import type { Process } from "./processes.ts";
import { holdersOf } from "./sockets.ts";
import { parseProperties } from "./units.ts";

/**
 * A connected socket that root created and another user's process holds. The kernel still
 * attributes it to root.
 */
export interface RootCall {
  readonly address: string;
  readonly port: number;
  readonly process: Process;
  /** The systemd slices that contain the process. */
  readonly slices: readonly string[];
}

export interface CallerFacts {
  /**
   * Running units that may send to other hosts but not to loopback (IPAddressDeny=,
   * systemd.resource-control(5)).
   */
  readonly confined: readonly string[];
  readonly rootCalls: readonly RootCall[];
}

export async function readCallers(
  processes: readonly Process[],
  timeoutMs: number,
): Promise<CallerFacts> {
  return { confined: await readConfined(timeoutMs), rootCalls: readRootCalls(processes) };
}

function readRootCalls(processes: readonly Process[]): readonly RootCall[] {
  // The table has no destination for datagrams that are sent without connect().
  const rows = (["tcp", "udp"] as const)
    .flatMap((protocol) => readSocketTable(protocol, "established", "connecting"))
    .flatMap(({ uid, peer, inode }) => (uid === 0 ? [{ ...peer, inode }] : []));
  const others = processes.filter(({ uid }) => uid !== 0);
  if (rows.length === 0) return [];
  const holders = holdersOf(
    new Set(rows.map(({ inode }) => inode)),
    others.map(({ pid }) => pid),
  );
  return rows.flatMap(({ inode, ...called }) => {
    const [pid] = holders.get(inode) ?? [];
    const process = others.find((one) => one.pid === pid);
    if (process === undefined) return [];
    const slices = readText(`/proc/${pid}/cgroup`)?.match(/[^/\n]+\.slice/g) ?? [];
    return [{ ...called, process, slices }];
  });
}

async function readConfined(timeoutMs: number): Promise<readonly string[]> {
  if (!isSystemdHost()) return [];
  const fields = "Id,ActiveState,Slice,IPAddressAllow,IPAddressDeny";
  const output = await runProgram(
    ["systemctl", "show", `--property=${fields}`, "*.service", "*.slice"],
    timeoutMs,
  );
  return output.code === 0 ? confinedIn(output.stdout) : [];
}

/** The address lists of a unit and of its parent slices apply together. */
export function confinedIn(text: string): readonly string[] {
  const units = parseProperties(text);
  const slices = units.filter((unit) => unit.get("Id")?.endsWith(".slice"));
  return units.flatMap((unit) => {
    const [name = "", slice = ""] = [unit.get("Id"), unit.get("Slice")];
    if (!name.endsWith(".service") || unit.get("ActiveState") !== "active") return [];
    const hierarchy = [unit, ...slices.filter((one) => containsSlice(one.get("Id") ?? "", slice))];
    const listed = (field: string): string[] =>
      hierarchy.flatMap((one) => (one.get(field) ?? "").split(" ").filter(Boolean));
    const [allowed, denied] = [listed("IPAddressAllow"), listed("IPAddressDeny")];
    const reachesOthers = allowed.length > 0 || !denied.some(isAll);
    return reachesOthers && denied.some(hasLoopback) && !allowed.some(hasLoopback) ? [name] : [];
  });
}

const isAll = (block: string): boolean => block === "0.0.0.0/0";
const hasLoopback = (block: string): boolean => isAll(block) || block.startsWith("127.");
/** `a.slice` contains `a-b.slice`, and `-.slice` contains all. */
const containsSlice = (outer: string, slice: string): boolean =>
  outer === "-.slice" || outer === slice || slice.startsWith(outer.replace(/\.slice$/, "-"));
