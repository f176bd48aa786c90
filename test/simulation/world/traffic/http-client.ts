// Clients of HTTP/1.1, HTTP/2 and gRPC.
import type { IncomingHttpHeaders } from "node:http";
import http2 from "node:http2";
import { gunzipSync } from "node:zlib";
import { type Call, messageOf } from "#test/simulation/world/calls.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { http } from "#test/simulation/world/runtime/net.ts";
import {
  type Channel,
  collect,
  connect,
  ignore,
  KEEPALIVE_MS,
  pauseReading,
  reasonOf,
  type Target,
  writeRequest,
} from "./channel.ts";
import { findWrongField, pathOf, requestHeadersOf, trailersOf } from "./fields.ts";

const { NGHTTP2_REFUSED_STREAM } = http2.constants;
/** As curl does, a client sends its body after this time without a 100 Continue. */
const CONTINUE_TIMEOUT_MS = 1_000;

/** `fields` has the status, the headers and the trailers of a complete response. */
function resultOf(
  { log }: Target,
  call: Call,
  fields: IncomingHttpHeaders,
  bytes: Buffer,
): Buffer | string {
  const status = Number(fields[":status"]);
  const body = fields["content-encoding"] && bytes.length > 0 ? gunzipSync(bytes) : bytes;
  if (status === 413 && call.behavior === "early-error") return messageOf(call);
  if ([204, 304].includes(status) && call.behavior === "no-content") return messageOf(call);
  if (status !== 200)
    return `${status} ${call.isAppError ? "from the app" : body.toString("utf8", 0, 120).trim()}`;
  if (call.flow.client.protocol === "grpc" && fields["grpc-status"] !== "0")
    return `grpc-status ${fields["grpc-status"]} ${fields["grpc-message"]}`;
  const wrong = findWrongField(call, fields);
  if (wrong !== undefined) log.corrupted(call, `has a response with a wrong ${wrong}`);
  return call.method === "HEAD" && body.length === 0 ? messageOf(call) : body;
}

export function http1Channel(target: Target): Channel {
  const { host, port, authority } = target;
  const agent = new http.Agent({ keepAlive: true, keepAliveMsecs: KEEPALIVE_MS });
  return {
    close: () => agent.destroy(),
    send(call, done) {
      const headers = { host: authority, ...requestHeadersOf(call) };
      const onError = (error: Error) => done(reasonOf(error));
      const stream = http
        .request({ host, port, agent, headers, method: call.method, path: pathOf(call) })
        .on("socket", (socket) => socket.setKeepAlive(true, KEEPALIVE_MS))
        .on("error", onError)
        .on("response", (response) => {
          collect(response.on("error", onError), (body) => {
            const { statusCode, headers, trailers } = response;
            const fields = { ":status": `${statusCode}`, ...headers, ...trailers };
            done(resultOf(target, call, fields, body));
          });
          if (call.behavior === "slow-client") pauseReading(response, call);
        });
      const finish = (bytes: Buffer): void => {
        stream.addTrailers(trailersOf(call));
        stream.end(bytes);
      };
      const write = (): void => {
        if (!stream.writableEnded)
          writeRequest(call, { stream, finish, abort: () => stream.destroy() });
      };
      if (call.method !== "POST") stream.end();
      else if (call.behavior !== "expect-continue") write();
      else {
        stream.once("continue", write);
        current().after(CONTINUE_TIMEOUT_MS, write);
      }
    },
  };
}

export const connectHttp2 = (target: Target): http2.ClientHttp2Session =>
  http2.connect("http://web", { createConnection: () => connect(target) }).on("error", ignore);

export const http2HeadersOf = ({ authority }: Target, call: Call) => ({
  ":method": call.method,
  ":authority": authority,
  ":path": pathOf(call),
  ...requestHeadersOf(call),
});

export function http2Channel(target: Target): Channel {
  let session: http2.ClientHttp2Session | undefined;
  const send: Channel["send"] = (call, done) => {
    if (session === undefined || session.closed || session.destroyed)
      session = connectHttp2(target);
    const waitForTrailers = call.behavior === "trailers";
    const stream = session.request(http2HeadersOf(target, call), { waitForTrailers });
    const fields: IncomingHttpHeaders = {};
    const chunks: Buffer[] = [];
    let failure: string | undefined;
    for (const event of ["response", "trailers"])
      stream.on(event, (headers) => Object.assign(fields, headers));
    stream.on("wantTrailers", () => stream.sendTrailers(trailersOf(call)));
    stream.on("data", (chunk: Buffer) => chunks.push(chunk));
    stream.on("error", (error) => {
      failure = reasonOf(error);
    });
    stream.on("close", () => {
      const { rstCode } = stream;
      if (rstCode || call.flow.closedMs !== undefined) failure ??= `RST_STREAM ${rstCode}`;
      // The transparent retry of RFC 9113, section 8.7.
      if (rstCode === NGHTTP2_REFUSED_STREAM && call.flow.closedMs === undefined) send(call, done);
      else done(failure ?? resultOf(target, call, fields, Buffer.concat(chunks)));
    });
    if (call.behavior === "slow-client") pauseReading(stream, call);
    if (call.method === "POST")
      writeRequest(call, {
        stream,
        finish: (bytes) => stream.writable && stream.end(bytes),
        abort: () => stream.destroy(new Error("aborted")),
      });
  };
  return { send, close: () => session?.destroy() };
}
