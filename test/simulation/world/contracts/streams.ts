// The contracts of the runtime's sockets. The first step names the client's and the server's keys,
// the server name, the ALPN and what the server does at once.
// The order of events counts within each side.
import { once } from "node:events";
import { createServer, request } from "node:http";
import net from "node:net";
import tls from "node:tls";
import { chainOf } from "#agent/os/tls/client-certificate.ts";
import { chainRefusal } from "#agent/os/tls/mesh-certificate.ts";
import type { RawSocket } from "#agent/os/tls/tls-stream.ts";
import type { RawHandlers, TlsRuntime } from "#agent/os/tls/types.ts";
import { type Contract, codeOf, runStep, type Script } from "./script.ts";
import { dial, HOST, listen } from "./sockets.ts";

class Side<Socket> {
  socket: Socket | undefined;
  readonly events: unknown[] = [];
}

/** Runs each step on a side that is still open, and records the events that follow. */
async function runSteps<Socket>(
  { steps, see }: Script,
  sides: Record<string, Side<Socket>>,
  actionsOf: (socket: Socket) => Record<string, () => unknown>,
): Promise<void> {
  for (const [i, [who = "", ...actions]] of steps.entries()) {
    const socket = sides[who]?.socket;
    if (i > 0 && socket === undefined) continue;
    if (socket !== undefined) for (const action of actions) runStep(action, actionsOf(socket));
    // Both sides share this thread, so iterations suffice however busy the machine is.
    for (let left = i === 0 ? 16 : 8; left > 0; left--)
      await new Promise((resolve) => setImmediate(resolve));
    see(who, actions, ...Object.values(sides).map(({ events }) => events.splice(0)));
  }
}

const handlersOf = (side: Side<RawSocket>, atOpen?: string): RawHandlers => ({
  open(socket) {
    side.socket = socket;
    side.events.push("open");
    (socket as unknown as net.Socket).setNoDelay(true);
    if (atOpen === "pause") socket.pause();
    if (atOpen === "reset") socket.terminate();
  },
  handshake(socket, _, error) {
    side.events.push(
      chainRefusal(error)
        ? [chainRefusal(error), chainRefusal(error) !== "tls_error" && codeOf(error)]
        : [
            socket.alpnProtocol,
            socket.getServername?.(),
            socket.getPeerX509Certificate()?.serialNumber,
            chainOf(socket.getPeerCertificate(false)).length,
          ],
    );
  },
  data: (_, chunk) => side.events.push(Buffer.from(chunk).toString()),
  drain() {},
  end: () => side.events.push("end"),
  close(_, error) {
    side.socket = undefined;
    side.events.push(["close", error?.code]);
  },
});

/** Bun.listen() and Bun.connect(), as mesh-tls.ts calls them. The server name selects other keys. */
export const bunTls: Contract = async (script) => {
  const { keys, steps } = script;
  const [clientKeys = "", serverKeys = "", serverName = "", alpn = "", atOpen] = steps[0] ?? [];
  const runtime = globalThis.Bun as unknown as TlsRuntime;
  const verifies = { requestCert: true, rejectUnauthorized: false } as const;
  const contextOf = (name: string) =>
    tls.createSecureContext({ ...keys[name], ...verifies }).context;
  const [client, server] = [new Side<RawSocket>(), new Side<RawSocket>()];
  const { fd, at } = listen();
  const listener = runtime.listen({
    fd,
    allowHalfOpen: true,
    tls: {
      ca: "",
      cert: "",
      key: "",
      ...keys["valid"],
      ...verifies,
      minVersion: 0x0304,
      ALPNProtocols: Buffer.from("\x02h2\x02h3"),
    },
    socket: {
      ...handlersOf(server, atOpen),
      serverName: (_, name) => name === "web" && contextOf(serverKeys),
    },
  });
  await runtime.connect({
    fd: dial(at),
    data: undefined as never,
    allowHalfOpen: true,
    tls: {
      secureContext: contextOf(clientKeys),
      serverName,
      ALPNProtocols: Buffer.from(`\x02${alpn}`),
      rejectUnauthorized: false,
    },
    socket: { ...handlersOf(client), session() {} },
  });
  await runSteps(script, { client, server }, (socket) => ({
    write: () => script.see(Math.max(0, socket.write(Buffer.from("-data-"), 1, 4))),
    end: () => socket.shutdown(),
    close: () => socket.end(),
    reset: () => socket.terminate(),
    pause: () => socket.pause(),
    resume: () => socket.resume(),
  }));
  for (const { socket } of [client, server]) socket?.terminate();
  listener.stop(true);
};

function observe(side: Side<net.Socket>, socket: net.Socket): void {
  side.socket = socket.setNoDelay(true);
  for (const name of ["end", "close"]) socket.on(name, () => side.events.push(name));
  socket.on("data", (chunk) => side.events.push(`${chunk}`));
  socket.on("error", (error) => side.events.push(codeOf(error)));
  socket.on("close", () => Object.assign(side, { socket: undefined }));
}

async function portOf(server: net.Server): Promise<number> {
  await once(server.listen(0, HOST), "listening");
  return (server.address() as net.AddressInfo).port;
}

const nodeActions = (socket: net.Socket) => ({
  write: () => socket.write("data"),
  end: () => socket.end(),
  close: () => socket.destroy(),
  reset: () => socket.resetAndDestroy(),
  pause: () => socket.pause(),
  resume: () => socket.resume(),
});

export const nodeNet: Contract = async (script) => {
  const mode = script.steps[0]?.[0];
  const allowHalfOpen = mode === "halfOpen";
  const [client, server] = [new Side<net.Socket>(), new Side<net.Socket>()];
  const listener = net.createServer({ allowHalfOpen }, (socket) => observe(server, socket));
  const port = await portOf(listener);
  if (mode === "refused") await once(listener.close(), "close");
  const socket =
    mode === "noPath" ? net.connect(script.path) : net.connect({ host: HOST, port, allowHalfOpen });
  observe(client, socket);
  await once(socket, "connect").catch(codeOf);
  await runSteps(script, { client, server }, nodeActions);
  for (const side of [client, server]) side.socket?.destroy();
  listener.close();
};

/** Each step names a certificate and a key. */
export const contexts: Contract = async ({ steps, keys, see }) => {
  for (const [cert = "", key = ""] of steps)
    see(
      await Promise.try(tls.createSecureContext, { ...keys[cert], key: keys[key]?.key }).then(
        () => "created",
        codeOf,
      ),
    );
};

export const nodeTls: Contract = async (script) => {
  const { keys, steps, see } = script;
  const [clientKeys = "", serverKeys = "", servername] = steps[0] ?? [];
  const [client, server] = [new Side<net.Socket>(), new Side<net.Socket>()];
  const options = { ...keys[serverKeys], requestCert: true, rejectUnauthorized: false };
  const listener = tls.createServer(options, (socket) => {
    server.events.push([
      socket.authorized,
      socket.authorizationError,
      socket.getPeerCertificate()?.serialNumber,
    ]);
    observe(server, socket);
  });
  const socket = tls.connect({
    host: HOST,
    port: await portOf(listener),
    servername,
    ...keys[clientKeys],
  });
  observe(client, socket);
  see(await once(socket, "secureConnect").then(() => "secure", codeOf));
  if (socket.authorized) await runSteps(script, { client, server }, nodeActions);
  for (const side of [client, server]) side.socket?.destroy();
  listener.close();
};

/** Each step is a request, and says how the server treats it. The body exceeds the simulated buffers. */
export const http: Contract = async ({ steps, see }) => {
  const server = createServer((incoming, response) =>
    runStep<unknown>(incoming.url?.slice(1), {
      echo: async () => response.end(Buffer.concat(await incoming.toArray())),
      close: () => incoming.resume().on("end", () => incoming.socket.destroy()),
      cut: () =>
        incoming.resume().on("end", () => response.write("part", () => incoming.socket.end())),
    }),
  );
  const listener = net.createServer((socket) => see("accepted", server.emit("connection", socket)));
  const port = await portOf(listener);
  const body = Buffer.alloc(500_000, "0123456");
  for (const [action] of steps) {
    const sent = request({ host: HOST, port, method: "POST", path: `/${action}` }).end(body);
    const result = once(sent, "response").then(async ([response]) => [
      response.statusCode,
      body.equals(Buffer.concat(await response.toArray())),
    ]);
    see(action, await result.catch(codeOf));
    await new Promise((resolve) => setImmediate(resolve));
  }
  listener.close();
};
