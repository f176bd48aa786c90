// The apps and the clients of removal.test.ts. The test copies this file into its machines, so it
// imports nothing from the project. No client retries, so every reset is a failure.
import { once } from "node:events";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { Agent, createServer, get } from "node:http";
import { connect as connectHttp2, createServer as createHttp2Server } from "node:http2";
import { connect, createServer as createTcpServer, type Socket } from "node:net";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** Keeps a request in flight at most times. */
const RESPONSE_MS = 30;
const TIMEOUT_MS = 15_000;
const UPGRADE = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";

const respond = (to: { end(text: string): unknown }) => setTimeout(() => to.end("ok"), RESPONSE_MS);
const echo = (socket: Socket) =>
  socket
    .on("error", console.error)
    .on("end", () => socket.end())
    .on("data", () => setTimeout(() => socket.write("ok"), RESPONSE_MS));

function serve(): void {
  createServer({ keepAliveTimeout: 600_000 }, ({ url, headers }, response) => {
    if (url === "/identity") response.end(`${headers["x-forwarded-client-cert"] ?? "none"}\n`);
    else respond(response);
  })
    .on("upgrade", (_, socket: Socket) =>
      echo(socket).write(`HTTP/1.1 101 Switching Protocols\r\n${UPGRADE}`),
    )
    .listen(8080);
  createHttp2Server((_, response) => respond(response)).listen(8081);
  createTcpServer(echo).listen(5432);
}

/** Listens on loopback, and after SIGHUP also on `address`. */
function serveLocally(address: string): void {
  const listen = (on: string) => createServer((_, response) => respond(response)).listen(9000, on);
  listen("127.0.0.1");
  process.on("SIGHUP", () => listen(address));
}

interface Client {
  call(): Promise<string>;
  close(): void;
}

function http(host: string, port: number, keepAlive: boolean): Client {
  const agent = new Agent({ keepAlive });
  const headers = port === 80 ? { host: "shop.example.com" } : {};
  return {
    call: async () => text((await once(get({ host, port, agent, headers }), "response"))[0]),
    close: () => agent.destroy(),
  };
}

function http2(host: string, port: number): Client {
  const open = () => connectHttp2(`http://${host}:${port}`).on("error", console.error);
  let session = open();
  return {
    call() {
      if (session.closed || session.destroyed) session = open(); // after a GOAWAY
      return text(session.request({ ":path": "/" }));
    },
    close: () => session.close(),
  };
}

function tcp(host: string, port: number, greeting?: string): Client {
  const socket = connect(port, host);
  const replies = socket[Symbol.asyncIterator]();
  const send = async (data: string) => {
    socket.write(data);
    return String((await replies.next()).value);
  };
  const greeted = greeting && send(greeting);
  return {
    call: async () => {
      await greeted;
      return send("ping");
    },
    close: () => socket.destroy(),
  };
}

const CLIENTS: Record<string, (host: string, port: number) => Client> = {
  fresh: (host, port) => http(host, port, false),
  pooled: (host, port) => http(host, port, true),
  http2,
  tcp,
  websocket: (host, port) => tcp(host, port, `GET / HTTP/1.1\r\nhost: ${host}\r\n${UPGRADE}`),
};

/** Reconnects between two calls when /var/traffic/NAME changes. That file has `KIND HOST PORT`, and any suffix. */
async function callForEver(name: string): Promise<void> {
  let [settings, client] = ["", undefined as Client | undefined];
  while (existsSync(`/var/traffic/${name}`)) {
    const wanted = readFileSync(`/var/traffic/${name}`, "utf8");
    if (wanted !== settings || client === undefined) {
      const [kind = "", host = "", port] = wanted.split(" ");
      client?.close();
      [settings, client] = [wanted, CLIENTS[kind]?.(host, Number(port))];
    }
    const result = await Promise.race([client?.call().catch(String), sleep(TIMEOUT_MS, "timeout")]);
    appendFileSync("/var/traffic/calls", `${name} ${JSON.stringify(result)}\n`);
    if (result !== "ok") settings = "";
    await sleep(10);
  }
}

const [role, ...rest] = process.argv.slice(2);
if (role === "apps") serve();
else if (role === "local") serveLocally(rest[0] ?? "");
else for (const name of rest) void callForEver(name);
