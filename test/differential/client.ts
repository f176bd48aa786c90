// Makes one call on an open connection.
import { connect as connectHttp2, type OutgoingHttpHeaders } from "node:http2";
import { connect, type Socket } from "node:net";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";
import { bare, type Call, type ClientResult, type Field, type Message } from "./call.ts";
import { readResult, requestText, withoutResponse } from "./http1-text.ts";

const NOTHING_MS = 20_000;

/** Connects to a loopback port, and sends `preamble`. */
export const dial = (port: number, preamble = "", localAddress = "127.0.0.1"): Promise<Socket> =>
  new Promise((resolve, reject) => {
    const socket = connect({ port, host: "127.0.0.1", localAddress, noDelay: true }, () => {
      if (preamble === "") resolve(socket);
      else socket.write(preamble, () => resolve(socket));
    });
    socket.on("error", reject);
  });

/** The first bytes of a call that does not use HTTP/2. */
export function bytesOf({ protocol, request }: Call): Uint8Array {
  if (protocol === "TLS") return Uint8Array.from(helloFor(request.start));
  return Buffer.from(protocol === "TCP" ? "anything" : requestText(request), "latin1");
}

/** Parses the bytes that a client of such a call has received. Returns undefined if more must follow. */
export function resultOf({ protocol, request }: Call, text: string): ClientResult | undefined {
  if (protocol === "HTTP/1.1") return readResult(text, request);
  return text === "" ? undefined : { interim: [], response: bare(protocol, text) };
}

/** Closes the socket afterwards. */
export async function send(socket: Socket, call: Call): Promise<ClientResult> {
  const { promise, resolve } = Promise.withResolvers<ClientResult>();
  const timer = setTimeout(() => resolve(withoutResponse("nothing")), call.waitMs ?? NOTHING_MS);
  if (call.protocol === "HTTP/2") sendHttp2(socket, call.request, resolve);
  else {
    let text = "";
    socket.on("data", (bytes: Buffer) => {
      text += bytes.toString("latin1");
      const result = resultOf(call, text);
      if (result !== undefined) resolve(result);
    });
    for (const event of ["error", "close"])
      socket.on(event, () => resolve(withoutResponse("closed")));
    socket.write(bytesOf(call));
  }
  const result = await promise;
  clearTimeout(timer);
  socket.destroy();
  return result;
}

/** `raw` alternates names and values. Pseudo-headers are left out, except that `:authority` is `host`. */
export const fieldsOfRaw = (raw: readonly string[], prefix = ""): Field[] =>
  raw.flatMap((name, i): Field[] => {
    if (i % 2 === 1 || (name.startsWith(":") && name !== ":authority")) return [];
    return [[name === ":authority" ? "host" : prefix + name, raw[i + 1] ?? ""]];
  });

export function headersOf(fields: readonly Field[]): OutgoingHttpHeaders {
  const lines = Map.groupBy(fields, ([name]) =>
    name === "host" ? ":authority" : name.toLowerCase(),
  );
  return Object.fromEntries(
    [...lines].map(([name, all]) => [
      name,
      all.length === 1 ? all[0]?.[1] : all.map(([, value]) => value),
    ]),
  );
}

function sendHttp2(socket: Socket, request: Message, done: (result: ClientResult) => void): void {
  const session = connectHttp2("http://proxy", { createConnection: () => socket });
  session.on("error", () => done(withoutResponse("closed")));
  const [method, path] = request.start.split(" ");
  const headers = { ":method": method, ":path": path, ...headersOf(request.fields) };
  const stream = session.request(headers, { endStream: request.body === "" });
  if (request.body !== "") stream.end(Buffer.from(request.body, "latin1"));
  const interim: Message[] = [];
  let response = bare("closed");
  const headOf = (head: { ":status"?: unknown }, raw: string[]): Message => ({
    ...bare(String(head[":status"])),
    fields: fieldsOfRaw(raw),
  });
  const events: NodeJS.EventEmitter = stream; // The types omit the raw headers.
  events.on("headers", (head, _, raw) => interim.push(headOf(head, raw)));
  events.on("response", (head, _, raw) => {
    response = headOf(head, raw);
  });
  events.on("trailers", (_head, _, raw) => {
    response = { ...response, fields: [...response.fields, ...fieldsOfRaw(raw, "trailer ")] };
  });
  stream.on("data", (bytes: Buffer) => {
    response = { ...response, body: response.body + bytes.toString("latin1") };
  });
  for (const event of ["error", "close"])
    stream.on(event, () => {
      done({ interim, response });
      session.destroy();
    });
}
