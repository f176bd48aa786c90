// The lab's client, for Node: `echo-client [--every MS] HOST...`. It sends one request with each protocol to each
// host, or repeats that until SIGINT, and prints the outcomes as JSON. HTTP and gRPC reuse their connections.
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import net from "node:net";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import * as grpc from "@grpc/grpc-js";
import {
  ECHO_METHOD,
  ECHO_PORTS,
  type EchoProtocol,
  type Outcomes,
  PAYLOAD,
} from "./echo-protocols.ts";

const TIMEOUT_MS = 15_000;
type Send = (payload: string) => Promise<string>;

function requireOk(status: unknown, body: string): string {
  if (status !== 200) throw new Error(`${status} ${body.trim()}`);
  return body;
}

// The requests are POSTs, so that no proxy hides a failure by resending them.
const CLIENTS: Record<EchoProtocol, (host: string, port: number) => Send> = {
  http(host, port) {
    const agent = new http.Agent({ keepAlive: true });
    return async (payload) => {
      const request = http.request({ host, port, agent, method: "POST" });
      const [response] = await once(request.on("error", () => undefined).end(payload), "response");
      return requireOk(response.statusCode, await text(response));
    };
  },
  http2(host, port) {
    let session: http2.ClientHttp2Session | undefined;
    return async (payload) => {
      if (session === undefined || session.closed || session.destroyed)
        session = http2.connect(`http://${host}:${port}`).on("error", () => undefined);
      let status: unknown;
      const stream = session.request({ ":method": "POST" }).on("response", (headers) => {
        status = headers[":status"];
      });
      const body = await text(stream.end(payload));
      return requireOk(status, body);
    };
  },
  grpc(host, port) {
    const options = { "grpc.service_config_disable_resolution": 1, "grpc.enable_http_proxy": 0 };
    const client = new grpc.Client(`${host}:${port}`, grpc.credentials.createInsecure(), options);
    const { path, requestSerialize, responseDeserialize } = ECHO_METHOD;
    return async (payload) => {
      const call = client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
      const [body] = await Promise.all([text(call.end(payload)), once(call, "status")]);
      return body;
    };
  },
  tcp: (host, port) => async (payload) => {
    const socket = net.connect(port, host);
    // Node forgets an earlier end() if it falls back to the name's next address.
    await once(socket, "connect");
    return text(socket.end(payload));
  },
  "tcp-greeting": (host, port) => async (payload) => {
    const socket = net.connect(port, host);
    await once(socket, "readable");
    return text(socket.end(payload));
  },
};

/** Resolves to the reply's first line, or to the error. */
async function attempt(send: Send, payload: string): Promise<string> {
  const timeout = sleep(TIMEOUT_MS).then(() => Promise.reject(new Error("timeout")));
  try {
    const reply = await Promise.race([send(payload), timeout]);
    if (!reply.endsWith(`\n${payload}`)) throw new Error(`closed after ${JSON.stringify(reply)}`);
    return reply.slice(0, reply.indexOf("\n"));
  } catch (cause) {
    return `failed: ${(cause as Error).message}`;
  }
}

const { values, positionals: hosts } = parseArgs({
  options: { every: { type: "string" } },
  allowPositionals: true,
});
let isRepeating = values.every !== undefined;
process.once("SIGINT", () => {
  isRepeating = false;
});
if (isRepeating) console.error("sending until SIGINT");
const outcomes: Outcomes = {};
const loops = hosts.flatMap((host) =>
  ECHO_PORTS.map(async ({ name, port }) => {
    const send = CLIENTS[name](host, port);
    const counts: Record<string, number> = {};
    outcomes[`${host} ${name}`] = counts;
    do {
      const outcome = await attempt(send, `${PAYLOAD}${host}\n`);
      if (isRepeating && !(outcome in counts)) console.error(new Date(), host, name, outcome);
      counts[outcome] = (counts[outcome] ?? 0) + 1;
      await sleep(Number(values.every ?? 0) * 2 * Math.random());
    } while (isRepeating);
  }),
);
await Promise.all(loops);
process.stdout.write(`${JSON.stringify(outcomes)}\n`, () => process.exit());
