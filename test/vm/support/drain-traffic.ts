// The app and the client of drain.test.ts. The test copies this file into its machines, so it imports
// nothing from the project. Responses are slow and the app exits abruptly, so any reboot under
// traffic fails requests.
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import { createServer, get } from "node:http";
import { connect as connectHttp2, createServer as createHttp2Server } from "node:http2";
import { connect, createServer as createTcpServer } from "node:net";
import { hostname } from "node:os";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const RESPONSE_MS = 200;
const TIMEOUT_MS = 15_000;

function serve(): void {
  const respond = (to: { end(text: string): unknown }) =>
    setTimeout(() => to.end(hostname()), RESPONSE_MS);
  for (const port of [8080, 8084]) createServer((_, response) => respond(response)).listen(port);
  createHttp2Server((_, response) => respond(response)).listen(8081);
  createTcpServer((socket) =>
    socket.on("error", console.error).once("data", () => respond(socket)),
  ).listen(8082);
  const udp = createSocket("udp4", (_, from) => udp.send(hostname(), from.port, from.address));
  udp.bind(8083);
}

function callForEver(): void {
  const session = connectHttp2("http://web:8081");
  const udp = createSocket("udp4");
  // The default agent uses keep-alive.
  const http =
    (url: string, user = "") =>
    async () =>
      text((await once(get(url, { headers: { "x-user": user } }), "response"))[0]);
  const calls = {
    http: http("http://web:8080/"),
    sticky: http("http://sticky:8080/", "ann"),
    headless: http("http://peers:8084/"),
    gateway: http("http://127.0.0.1:8000/"),
    http2: () => text(session.request({ ":path": "/" })),
    tcp() {
      const socket = connect(8082, "web");
      socket.write("hello");
      return text(socket);
    },
    async udp() {
      // Like a DNS client, it repeats a query once: a flow that moves loses the reply in transit.
      const send = () => udp.send("hello", 8083, "web");
      const repeat = setTimeout(send, 1_000);
      send();
      const [reply] = await once(udp, "message");
      clearTimeout(repeat);
      return sleep(RESPONSE_MS, String(reply));
    },
  };
  for (const [kind, call] of Object.entries(calls)) void repeatCall(kind, call);
}

async function repeatCall(kind: string, call: () => Promise<string>): Promise<void> {
  for (;;) {
    const result = await Promise.race([call().catch(String), sleep(TIMEOUT_MS, "timeout")]);
    appendFileSync("/tmp/calls", `${kind} ${result.replaceAll("\n", " ")}\n`);
    await sleep(10);
  }
}

if (process.argv[2] === "app") serve();
else callForEver();
