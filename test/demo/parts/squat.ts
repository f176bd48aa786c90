// Another user's program that takes ports while their owner is away, and counts what reaches it: connections, and bytes that were meant
// for somebody else.
import { createServer } from "node:net";
import { untilSigterm } from "../../../cli/demo/parts/relay.ts";

export interface SquatConfig {
  readonly listen: readonly { readonly address: string; readonly port: number }[];
}
export interface SquatResult {
  /** Ports that he got. */
  readonly bound: number;
  readonly connections: number;
  readonly bytes: number;
}

/** Prints `ready` once it has tried every port, its result after SIGTERM. */
export async function serveSquat({ listen }: SquatConfig): Promise<void> {
  const result = { bound: 0, connections: 0, bytes: 0 };
  const servers = await Promise.all(
    listen.map(
      ({ address, port }) =>
        new Promise<ReturnType<typeof createServer>>((resolve) => {
          const server = createServer((socket) => {
            result.connections += 1;
            socket.on("data", (bytes) => {
              result.bytes += bytes.length;
            });
            socket.on("error", () => socket.destroy());
          });
          server.once("error", () => resolve(server)); // somebody has it
          server.listen({ host: address, port, ipv6Only: address === "::" }, () => {
            result.bound += 1;
            resolve(server);
          });
        }),
    ),
  );
  console.log("ready");
  await untilSigterm();
  for (const server of servers) server.close();
  console.log(JSON.stringify(result satisfies SquatResult));
}
