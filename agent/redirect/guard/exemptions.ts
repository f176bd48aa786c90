// Reads the port conflicts that the redirect and guard currently exempt: addresses where another
// program listens on a workload's declared port.
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import { ok, type Result } from "#agent/base/result.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { failIfKilled } from "#agent/redirect/backends/killed-programs.ts";
import { readTable } from "#agent/redirect/backends/nft-kernel.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import { probeBoundSockets } from "./capabilities.ts";

/** Returns the exempted listen addresses, or undefined if this host cannot exempt any. */
export const listPortConflicts = (
  runner: Runner,
): Promise<Result<readonly string[] | undefined, string>> =>
  failIfKilled(runner, async (watched) => ok(await readExemptions(watched)));

async function readExemptions(runner: Runner): Promise<readonly string[] | undefined> {
  const { code } = await probeBoundSockets(runner);
  if (code !== 0) return undefined;
  const view = await readTable(runner, GUARD_TABLE.owned);
  if (!view.ok || view.value === undefined) return [];
  const { sets } = view.value;
  return [...(sets.get("conflicts_ip") ?? []), ...(sets.get("conflicts_ip6") ?? [])].map(
    (element) => {
      const [address = "", protocol, port] = element.split(" . ");
      return formatListenAddress(address, Number(port), protocol === "udp");
    },
  );
}
