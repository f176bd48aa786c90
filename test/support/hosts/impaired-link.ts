// A link with delay and packet loss between two network namespaces (impaired-link.c).
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { fileURLToPath } from "node:url";

export interface Impairment {
  readonly roundTripMs: number;
  /** The chance that the link drops a packet, in each direction. */
  readonly lossPercent: number;
}

interface End {
  /** The name in `ip netns`. */
  readonly namespace: string;
  /** An IPv4 address that the namespace already has. */
  readonly address: string;
}

/**
 * Routes the packets between two addresses over a new link, `wan0`, with an MTU of 9,000. Compiles
 * the program into `directory`, which needs cc. Returns its process, which runs in the second
 * namespace. Killing it restores the earlier route.
 */
export async function impairLink(
  directory: string,
  [a, b]: readonly [End, End],
  { roundTripMs, lossPercent }: Impairment,
): Promise<ChildProcess> {
  const program = `${directory}/impaired-link`;
  const source = fileURLToPath(new URL("./impaired-link.c", import.meta.url));
  if (!existsSync(program)) execFileSync("cc", ["-O1", "-o", program, source]);
  const namespaces = [a, b].map(({ namespace }) => `/run/netns/${namespace}`);
  const child = spawn(program, [...namespaces, `${roundTripMs / 2}`, `${lossPercent}`], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  await new Promise((resolve, reject) => {
    child.stdout.once("data", resolve);
    child.once("error", reject);
    child.once("exit", () => reject(new Error("impaired-link exited: see the message above")));
  });
  route(a, b);
  route(b, a);
  return child;
}

/** The baseline's REDIRECT drops packets that arrive on an interface without an address. */
function route(from: End, to: End): void {
  const input = `link set wan0 mtu 9000 txqueuelen 10000 up
address add ${from.address}/32 dev wan0
route add ${to.address}/32 dev wan0 src ${from.address}\n`;
  execFileSync("ip", ["-n", from.namespace, "-batch", "-"], { input });
}
