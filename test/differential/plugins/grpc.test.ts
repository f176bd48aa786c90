// A module of the Rust SDK makes the same gRPC calls at our gateway and in the real Envoy.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { constants, type IncomingHttpHeaders, type ServerHttp2Stream } from "node:http2";
import { PEER_CLUSTER, startGateways } from "./gateways.ts";

const HEAD = { ":status": 200, "content-type": "application/grpc" };
const DENIED = { "grpc-status": "7", "grpc-message": "no%20key", "x-trailing": "t" };
const field = (number: number, text: string) =>
  String.fromCharCode(8 * number + 2, text.length) + text;
const frame = (text: string) => `\0\0\0\0${String.fromCharCode(text.length)}${text}`;
const GRPC_SERVICE =
  field(1, field(1, PEER_CLUSTER) + field(2, "own")) + field(5, field(1, "x-more") + field(2, "m"));

function serve(stream: ServerHttp2Stream, headers: IncomingHttpHeaders): void {
  const method = headers[":path"]?.replace("/test.Peer/", "");
  stream.on("error", () => stream.destroy()).resume();
  if (method === "Deny") stream.respond({ ...HEAD, ...DENIED }, { endStream: true });
  else if (method === "Missing") stream.respond({ ":status": 404 }, { endStream: true });
  else if (method === "Reset") stream.close(constants.NGHTTP2_INTERNAL_ERROR);
  else if (method !== "Silent") {
    const trailers = method === "DenyLate" ? DENIED : { "grpc-status": "0", "x-trailing": "t" };
    stream.respond({ ...HEAD, "x-initial": "i" }, { waitForTrailers: true });
    stream.on("wantTrailers", () => stream.sendTrailers(trailers));
    if (method === "Metadata")
      stream.end(
        frame([":authority", "x-key", "x-key-bin", "x-more"].map((name) => headers[name]).join()),
      );
    else if (method === "Many") stream.end(frame("m").repeat(100));
    else if (method === "Empty") stream.end();
    else stream.pipe(stream);
  }
}

/** Envoy appends its response code details to the service's message. */
const ENVOY_DETAILS = /\{?via_upstream\}?$/;
const ECHOED = "headers i,message first,message second";
/** A call is the method, and a stream's action. Each proxy words its own failures, so `*` is any text. */
const CASES: readonly (readonly [call: string, result: string, target?: string])[] = [
  ["Echo", "response first"],
  ["Echo", "ParseFailure", "outbound"],
  ["Metadata", "response own,k,Af8=,m"],
  ["Deny", "close 7 7 no%20key"],
  ["DenyLate", "close 7 7 no%20key"],
  ["Empty", "close 13 13 "],
  ["Missing", "close 12 12 *"],
  ["Reset", "close 14 14 *"],
  // Envoy sends a plain name as `:authority`, and the service resets that for its `|`.
  ["Reset", "close 14 14 *", PEER_CLUSTER],
  ["Silent", "close 4 4 * or in Envoy close 14 14 *"],
  ["Echo end", `${ECHOED},message ,trailers t,close 0 0 `],
  ["Echo close", `${ECHOED},trailers t,close 0 0 `],
  ["Echo cancel", `${ECHOED},cancelled`],
  ["DenyLate close", `${ECHOED},trailers t,close 7 7 no%20key`],
  ["Deny close", "headers ,trailers t,close 7 7 no%20key"],
  ["Missing close", "headers ,trailers ,close 12 12 *"],
  ["Reset close", "headers ,trailers ,close 14 14 *"],
  ["Many close", `headers i,${"message m,".repeat(100)}trailers t,close 0 0 `],
];

test("a module's gRPC calls and streams get the same callbacks as in Envoy", async () => {
  const folder = execFileSync("bash", ["test/peers/wasm-plugins"], { encoding: "utf8" }).trim();
  using gateways = await startGateways(readFileSync(`${folder}/grpc.wasm`), "", serve);
  const results: string[][] = [];
  for (const [call, result, target = GRPC_SERVICE] of CASES) {
    const [method, action = ""] = call.split(" ");
    const fields = `x-target: ${Buffer.from(target).toString("hex")}\r\nx-method: ${method}\r\nx-stream: ${action}\r\ncontent-length: 0\r\n`;
    const bodies = await gateways.send(fields, { isKnown: false });
    const message = result.endsWith("*") ? "*" : "$&";
    results.push([
      call,
      ...bodies.map((body) =>
        body
          .replace(ENVOY_DETAILS, "")
          .replaceAll("\n", ",")
          .replace(/(?<=close \d+ \d+ ).*/, message),
      ),
    ]);
  }
  expect(results).toEqual(
    CASES.map(([call, result]) => [
      call,
      result.replace(/ or in Envoy .*/, ""),
      result.replace(/.* or in Envoy /, ""),
    ]),
  );
});
