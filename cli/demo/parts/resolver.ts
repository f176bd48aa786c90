// The router's DNS resolver and one ordinary web site, which stand for the world outside the mesh.
// Checks use them to verify that ordinary names still work. Resolves only ORDINARY_NAME.
import { createSocket } from "node:dgram";
import { createServer as createWebServer } from "node:http";
import { createServer } from "node:net";
import { type Answer, decode, encode, type Question } from "dns-packet";
import { ORDINARY_NAME } from "./layout.ts";
import { untilSigterm } from "./relay.ts";

/** For each host, the site is at the router's address on that host's link. */
export interface ResolverConfig {
  /** Listen addresses, one per host. */
  readonly addresses: readonly string[];
}

export async function serveResolver({ addresses }: ResolverConfig): Promise<void> {
  await Promise.all(addresses.flatMap((address) => [listenUdp(address), listenTcp(address)]));
  const site = createWebServer((_request, response) => {
    response.end("an ordinary web site, outside of the mesh\n");
  });
  await new Promise<void>((resolve) => site.listen(80, "0.0.0.0", resolve));
  console.log("ready");
  await untilSigterm();
}

function listenUdp(address: string): Promise<void> {
  const socket = createSocket("udp4");
  socket.on("error", (cause) => console.error(`resolver: ${cause.message}`));
  socket.on("message", (query, from) => {
    const response = responseTo(query, address);
    if (response !== undefined) socket.send(response, from.port, from.address);
  });
  return new Promise((resolve) => socket.bind(53, address, () => resolve()));
}

function listenTcp(address: string): Promise<void> {
  const server = createServer((socket) => {
    let waiting = Buffer.alloc(0);
    socket.on("error", () => socket.destroy());
    socket.on("data", (bytes: Buffer) => {
      waiting = Buffer.concat([waiting, bytes]);
      if (waiting.length < 2 || waiting.length < 2 + waiting.readUInt16BE(0)) return;
      const response = responseTo(waiting.subarray(2, 2 + waiting.readUInt16BE(0)), address);
      if (response === undefined) return void socket.destroy();
      const framed = Buffer.alloc(2 + response.length);
      framed.writeUInt16BE(response.length, 0);
      framed.set(response, 2);
      socket.end(framed);
    });
  });
  return new Promise((resolve) => server.listen(53, address, () => resolve()));
}

const NXDOMAIN = 3;
const AUTHORITATIVE = 0x0400;

function responseTo(query: Uint8Array, address: string): Buffer | undefined {
  try {
    const { id = 0, questions = [] } = decode(Buffer.from(query));
    const [question] = questions as readonly Question[];
    const isKnown = question?.name.toLowerCase() === ORDINARY_NAME;
    const answers: Answer[] =
      isKnown && question.type === "A"
        ? [{ type: "A", name: question.name, ttl: 5, data: address }]
        : [];
    return encode({
      type: "response",
      id,
      flags: AUTHORITATIVE | (isKnown ? 0 : NXDOMAIN),
      questions: questions as Question[],
      answers,
    });
  } catch {
    return undefined; // not a DNS query
  }
}
