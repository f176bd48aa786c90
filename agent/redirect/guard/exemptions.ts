// What redirect and guard leave alone by now: places at which another program listens than the workload that declared the port.
import { formatListenAddress } from "../../base/net/listen-address.ts";
import type { Runner } from "../../os/process/exec.ts";
import { readTable } from "../backends/nft-kernel.ts";
import { probeBoundSockets } from "./capabilities.ts";
import { GUARD_TABLE } from "./ruleset.ts";

/** What is left alone now. Undefined: nothing can be on this host. */
export async function listPortConflicts(runner: Runner): Promise<readonly string[] | undefined> {
  const { code } = await probeBoundSockets(runner);
  if (code === 127) return []; // iptables can always ask
  if (code !== 0) return undefined;
  const view = await readTable(runner, GUARD_TABLE.held);
  if (!view.ok || view.value === undefined) return [];
  const { sets } = view.value;
  return [...(sets.get("taken_ip") ?? []), ...(sets.get("taken_ip6") ?? [])].map((element) => {
    const [address = "", protocol, port] = element.split(" . ");
    return formatListenAddress(address, Number(port), protocol === "udp");
  });
}
