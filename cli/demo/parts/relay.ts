// Forwards Unix socket connections to TCP addresses inside a demo host. Unix sockets are files, so
// they cross network namespaces. This end runs as a user outside any workload. The other end
// (forwarder.ts) selects the target by choosing a socket.
import { rmSync } from "node:fs";
import { connect, createServer, type Socket } from "node:net";

/** Each route is `SOCKET=ADDRESS:PORT`. */
export async function serveRelay(routes: readonly string[]): Promise<void> {
  await Promise.all(routes.map(serveRoute));
  console.log("ready");
  await untilSigterm();
}

/** Resolves at SIGTERM. */
export const untilSigterm = (): Promise<void> =>
  new Promise((resolve) => process.once("SIGTERM", () => resolve()));

function serveRoute(route: string): Promise<void> {
  const [path = "", target = ""] = route.split("=");
  const colon = target.lastIndexOf(":");
  const host = target.slice(0, colon);
  const port = Number(target.slice(colon + 1));
  rmSync(path, { force: true });
  const server = createServer({ allowHalfOpen: true, pauseOnConnect: false }, (downstream) =>
    join(downstream, connect({ host, port, allowHalfOpen: true })),
  );
  return new Promise((resolve, reject) => {
    server.on("error", reject);
    server.listen(path, () => resolve());
  });
}

/** Pipes both directions and preserves half-close. An error on one side destroys the other. */
export function join(downstream: Socket, upstream: Socket): void {
  for (const [from, to] of [
    [downstream, upstream],
    [upstream, downstream],
  ] as const) {
    from.on("error", () => {
      from.destroy();
      to.destroy();
    });
    from.on("close", (hadError) => {
      if (hadError) to.destroy();
    });
    from.pipe(to);
  }
}
