// Runs `meshctl port-forward`: the local listeners, and the relay of each connection through a tunnel.
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { BrowserFilter, type BrowserFilterConfig } from "./browser-filter.ts";
import { TunnelClient } from "./tunnel-client.ts";
import { isLoggedOut, UserIdentity } from "./user-identity.ts";

type Allowed = Pick<BrowserFilterConfig, "allowedHosts" | "allowedOrigins">;

export interface PortForwardConfig extends Allowed {
  readonly service: string;
  readonly namespace: string;
  /** A local port of 0 stands for a free one. */
  readonly ports: readonly { readonly local: number; readonly remote: number }[];
  /** Replaces the gateways that the server names. */
  readonly gateway: GatewayAddress | undefined;
  /** The only endpoint to use, as `HOST[/WORKLOAD[:PORT]]`. */
  readonly endpoint: string | undefined;
}

interface PortForwardDeps {
  readonly client: ServerClient;
  readonly terminal: Terminal;
}

/**
 * Runs until the process is interrupted. Rejects if a port cannot be forwarded at the start, and later
 * only when the login has ended.
 */
export async function portForward(config: PortForwardConfig, deps: PortForwardDeps): Promise<void> {
  const { terminal } = deps;
  const ended = Promise.withResolvers<unknown>();
  const report = (error: unknown): void => {
    if (isLoggedOut(error)) ended.resolve(error);
    else terminal.err(`error: ${messageOf(error)}`);
  };
  await using stack = new AsyncDisposableStack();
  const identity = stack.use(new UserIdentity(deps.client, report));
  const lines: string[] = [];
  for (const { local, remote } of config.ports) {
    const tunnels = stack.use(new TunnelClient({ ...config, port: remote }, { ...deps, identity }));
    await tunnels.check();
    const sockets = new Set<Socket>();
    stack.defer(() => sockets.forEach(reset));
    const accept = (socket: Socket): void => {
      sockets.add(socket.once("close", () => sockets.delete(socket)));
      terminal.out(`Handling connection for ${socket.localPort}`);
      relay(socket, tunnels, config, report).catch((error: unknown) => {
        report(error);
        reset(socket);
      });
    };
    for (const server of await listenOnLoopback(local, accept)) {
      stack.defer(() => void server.close());
      const { address, port } = server.on("error", report).address() as AddressInfo;
      const host = address.includes(":") ? `[${address}]` : address;
      lines.push(`Forwarding from ${host}:${port} -> ${remote}`);
    }
  }
  terminal.out(lines);
  throw await ended.promise;
}

/** Listens on 127.0.0.1, and on ::1 if the machine has it. */
async function listenOnLoopback(port: number, accept: (socket: Socket) => void): Promise<Server[]> {
  const listen = (host: string, at: number) =>
    new Promise<Server>((resolve, reject) => {
      const options = { allowHalfOpen: true, noDelay: true, pauseOnConnect: true };
      const server = createServer(options, accept).once("error", reject);
      server.listen({ host, port: at, exclusive: true }, () => resolve(server));
    });
  const failure = (host: string, cause: unknown) =>
    new CommandFailure(
      `cannot listen on port ${port} of ${host}: ${codeOf(cause) ?? messageOf(cause)}`,
      "choose another local port with LOCAL:PORT",
    );
  const four = await listen("127.0.0.1", port).catch((cause: unknown) => {
    throw failure("127.0.0.1", cause);
  });
  try {
    return [four, await listen("::1", (four.address() as AddressInfo).port)];
  } catch (cause) {
    if (codeOf(cause) !== "EADDRINUSE") return [four];
    // Clients of `localhost` would reach the other program, perhaps with their password.
    four.close();
    throw failure("::1", cause);
  }
}

/** A reset, so that the program does not take a cut stream for a complete one. */
function reset(socket: Socket): void {
  if (!socket.destroyed) socket.resetAndDestroy();
}

async function relay(
  socket: Socket,
  tunnels: TunnelClient,
  allowed: Allowed,
  report: (error: unknown) => void,
): Promise<void> {
  socket.on("error", () => {}); // "close" follows
  const tunnel = await tunnels.connect();
  if (socket.destroyed) {
    tunnel.destroy();
    return;
  }
  const filter = new BrowserFilter({ ...allowed, isTls: tunnels.isTls });
  filter.on("error", (error) => {
    report(error);
    reset(socket);
  });
  tunnel.on("error", () => {
    reset(socket);
    tunnels.check().catch(report); // finds out whether the user's access has ended
  });
  socket.on("close", () => {
    if (!(socket.readableEnded && socket.writableFinished)) tunnel.destroy();
  });
  socket.pipe(filter).pipe(tunnel).pipe(socket);
}
