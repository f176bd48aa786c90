// Holds one connection of each kind through the mesh. Each SIGUSR2 makes it use them all, and
// print one JSON line. It replaces a connection only after the mesh has closed it, as pools do.
// With the argument `serve`, it is the UDP server, which keeps sending to each peer.
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { Agent, get } from "node:http";
import { type ClientHttp2Session, connect as connectHttp2 } from "node:http2";
import { connect, type Socket } from "node:net";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

export interface Usage {
  /** The service account that the app saw, over HTTP/1.1 and over HTTP/2. */
  readonly accounts: readonly (string | undefined)[];
  /** The kinds of connections that were closed since the previous use. */
  readonly closed: readonly string[];
}

const UDP_PORT = 5_140;
const UPGRADE = "GET / HTTP/1.1\r\nhost: web\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
/** A flow counts as closed after this time without a datagram. */
const SILENCE_MS = 1_500;
const udp = createSocket("udp4");
const agent = new Agent({ keepAlive: true });
const sockets = new Map<string, Socket>();
const closed = new Set<string>();
let session: ClientHttp2Session | undefined;
let hasFlow = false;

const accountIn = (body: string) => /URI=spiffe:[^"]*\/sa\/([^"]*)"/.exec(body)?.[1];

async function useHttp1() {
  const request = get("http://web/who", { agent });
  const [response] = await once(request, "response");
  if (!request.reusedSocket) closed.add("http1");
  return accountIn(await text(response));
}

async function useHttp2() {
  if (session === undefined || session.closed || session.destroyed) {
    closed.add("http2");
    session = connectHttp2("http://web");
  }
  return accountIn(await text(session.request({ ":path": "/who" })));
}

async function useTcp(kind: string, host: string, port: number): Promise<void> {
  let socket = sockets.get(kind);
  if (socket === undefined || socket.destroyed) {
    closed.add(kind);
    socket = connect(port, host).on("error", () => {});
    sockets.set(kind, socket);
  }
  socket.write(UPGRADE);
  await once(socket, "data");
}

async function useUdp(): Promise<void> {
  const receive = () => Promise.race([once(udp, "message"), sleep(SILENCE_MS)]);
  if (hasFlow && (await receive())) return;
  closed.add("udp");
  do udp.send("subscribe", UDP_PORT, "feed");
  while (!(await receive()));
  hasFlow = true;
}

async function use(): Promise<Usage> {
  closed.clear();
  await useUdp();
  await useTcp("tcp", "raw", 9_000);
  await useTcp("tunnel", "web", 80);
  return { accounts: [await useHttp1(), await useHttp2()], closed: [...closed].sort() };
}

if (process.argv[2] === "serve")
  udp.bind(UDP_PORT).on("message", (_, { address, port }) => {
    setInterval(() => udp.send("news", port, address), 200);
  });
else process.on("SIGUSR2", async () => console.log(JSON.stringify(await use())));
setInterval(() => {}, 60_000);
console.log("ready");
