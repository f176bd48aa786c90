// A port squatter: binds the agent's ports as another user while the agent is down, and counts the
// connections and bytes that reach it.
import { createServer } from "node:net";
import { untilSigterm } from "#cli/demo/parts/relay.ts";

export interface SquatConfig {
  readonly listen: readonly { readonly address: string; readonly port: number }[];
}
export interface SquatResult {
  /** Number of ports that it could bind. */
  readonly bound: number;
  readonly connections: number;
  readonly bytes: number;
}

/** Prints `ready` once it has tried every port, and its result after SIGTERM. */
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
          server.once("error", () => resolve(server)); // the port is in use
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
