// Tests gRPC-Web from a real client (@protobuf-ts/grpcweb-transport) to a gRPC-only server
// (@grpc/grpc-js), through two data planes on real sockets.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { GrpcWebFetchTransport } from "@protobuf-ts/grpcweb-transport";
import { MessageType, ScalarType } from "@protobuf-ts/runtime";
import { type MethodInfo, RpcError, ServiceType } from "@protobuf-ts/runtime-rpc";

const PAIR = fileURLToPath(new URL("../../support/mesh/proxy-pair.ts", import.meta.url));
const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const children: ChildProcess[] = [];

const SERVER = `const grpc = require("@grpc/grpc-js");
const same = (bytes) => bytes;
const method = (name, responseStream) => ({
  path: "/test.Service/" + name, requestStream: false, responseStream,
  requestSerialize: same, requestDeserialize: same, responseSerialize: same, responseDeserialize: same,
});
let goOn;
const server = new grpc.Server({ "grpc.max_receive_message_length": -1 });
server.addService({ Echo: method("Echo", false), Fail: method("Fail", false), Repeat: method("Repeat", true) }, {
  Echo: (call, done) => { goOn?.(); done(null, call.request); },
  Fail: (_, done) => done({ code: 9, details: "50 % \\u00e9" }),
  // The second message waits for a call that its client makes when it has the first.
  Repeat: (call) => {
    goOn = () => { goOn = undefined; call.write(call.request); call.end(); };
    call.write(call.request);
  },
});
server.bindAsync("127.0.0.1:0", grpc.ServerCredentials.createInsecure(), (_, port) => console.log(port));`;

interface Text {
  text: string;
}
const TEXT = new MessageType<Text>("test.Text", [
  { no: 1, name: "text", kind: "scalar", T: ScalarType.STRING },
]);
const SERVICE = new ServiceType("test.Service", [
  { name: "Echo", options: {}, I: TEXT, O: TEXT },
  { name: "Fail", options: {}, I: TEXT, O: TEXT },
  { name: "Repeat", serverStreaming: true, options: {}, I: TEXT, O: TEXT },
]);

/** Makes each kind of call and returns the results. */
async function callAll(port: string, format: "binary" | "text") {
  const transport = new GrpcWebFetchTransport({ baseUrl: `http://127.0.0.1:${port}`, format });
  const options = transport.mergeOptions({});
  const [echo, fail, repeat] = SERVICE.methods as MethodInfo<Text, Text>[];
  const unary = async (method: MethodInfo<Text, Text> | undefined, text: string) => {
    if (method === undefined) throw new Error("the service has such a method");
    try {
      const { response, status } = await transport.unary(method, { text }, options);
      return { text: response.text.length, code: status.code };
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
      return { code: error.code, message: decodeURIComponent(error.message) };
    }
  };
  const stream = transport.serverStreaming(
    repeat as MethodInfo<Text, Text>,
    { text: "again" },
    options,
  );
  const texts: string[] = [];
  for await (const { text } of stream.responses)
    if (texts.push(text) === 1) await unary(echo, "go on");
  return {
    small: await unary(echo, "x"),
    large: await unary(echo, "x".repeat(3_000_000)),
    fail: await unary(fail, "x"),
    texts,
    end: (await stream.status).code,
  };
}

async function start(command: string, args: readonly string[]): Promise<string> {
  const child = spawn(command, args, { stdio: ["ignore", "pipe", "inherit"], cwd: ROOT });
  children.push(child);
  if (child.stdout === null) throw new Error("the child has no output");
  const [line] = await once(child.stdout, "data");
  return String(line).trim();
}

let app = "";
beforeAll(async () => {
  app = await start("node", ["-e", SERVER]);
});
afterAll(() => {
  for (const child of children) child.kill("SIGKILL");
});

const portOf = (protocol: string) => start(process.execPath, [PAIR, app, protocol]);

for (const format of ["binary", "text"] as const)
  test(`a gRPC-Web client (${format}) reaches a gRPC server on a GRPC-WEB port`, async () => {
    expect(await callAll(await portOf("grpc-web"), format)).toEqual({
      small: { text: 1, code: "OK" },
      large: { text: 3_000_000, code: "OK" },
      fail: { code: "FAILED_PRECONDITION", message: "50 % é" },
      texts: ["again", "again"],
      end: "OK",
    });
  });

test("a gRPC-Web client fails on a GRPC port", async () => {
  await expect(callAll(await portOf("grpc"), "binary")).rejects.toThrow();
});
