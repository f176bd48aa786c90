// Tests how a tunnel ends, against an agent that is a script of frames.
import { expect, test } from "bun:test";
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import { REASON_FIELD } from "#agent/contracts/mesh/user-tunnel.ts";
import {
  CODE,
  FLAG,
  FRAME,
  FRAME_HEADER_BYTES,
  writeFrameHeader,
} from "#agent/protocol/http2/frames/frame.ts";
import { TunnelConnection } from "./tunnel-connection.ts";

function frame(kind: number, flags: number, payload: Uint8Array, id = 1): Buffer {
  const header = Buffer.alloc(FRAME_HEADER_BYTES);
  writeFrameHeader(header, 0, payload.length, kind, flags, id);
  return Buffer.concat([header, payload]);
}
const literal = (text: string): string => String.fromCharCode(text.length) + text;
const head = (fields: Record<string, string>): Buffer => {
  const block = Object.entries(fields).map(
    ([name, value]) => `\0${literal(name)}${literal(value)}`,
  );
  return frame(FRAME.headers, FLAG.endHeaders, Buffer.from(block.join("")));
};
const OK = head({ ":status": "200" });
const reset = (code: number): Buffer => frame(FRAME.rstStream, 0, Buffer.of(0, 0, 0, code));
const PIECE = frame(FRAME.data, 0, Buffer.alloc(16_000));
const END = frame(FRAME.data, FLAG.endStream, Buffer.alloc(0));
const turn = () => new Promise((resolve) => setImmediate(resolve));

function dial(response: Buffer) {
  const socket = new Duplex({ read() {}, write: (_bytes, _encoding, done) => done() });
  const connection = new TunnelConnection(socket as Socket);
  const opened = connection.openTunnel("connect:1", 60_000);
  socket.push(Buffer.concat([frame(FRAME.settings, 0, Buffer.alloc(0), 0), response]));
  return { socket, connection, opened, [Symbol.dispose]: () => void socket.destroy() };
}

/** Reads the tunnel until it closes. */
async function outcome(tunnel: Duplex): Promise<string> {
  const events: string[] = [];
  let count = 0;
  tunnel.on("data", (bytes: Buffer) => {
    count += bytes.length;
  });
  tunnel.on("end", () => events.push(`${count} bytes`));
  tunnel.on("error", ({ message }) => events.push(message));
  await new Promise((resolve) => tunnel.once("close", resolve));
  return events.join(", ");
}

test("a rejected tunnel has the agent's status and reason", async () => {
  using agent = dial(head({ ":status": "403", [REASON_FIELD]: "no ALLOW policy" }));
  expect(await agent.opened.catch((error) => error)).toMatchObject({
    status: 403,
    message: "no ALLOW policy",
  });
});

test("a blocked writer gets the whole response of an app that has closed, and then fails", async () => {
  using agent = dial(OK);
  const tunnel = await agent.opened;
  tunnel.write(Buffer.alloc(1 << 20));
  agent.socket.push(Buffer.concat([...Array(20).fill(PIECE), END, reset(CODE.noError)]));
  await turn();
  expect(await outcome(tunnel)).toBe("320000 bytes, the app has closed the connection");
});

test.each([
  ["NO_ERROR before END_STREAM", [PIECE, reset(CODE.noError)], "the agent reset the tunnel"],
  ["CANCEL after END_STREAM", [PIECE, END, reset(CODE.cancel)], "the agent reset the tunnel"],
  ["the end of its connection", [PIECE], "the connection has ended"],
])("a tunnel fails at %s", async (_, frames, reason) => {
  using agent = dial(OK);
  const ended = outcome(await agent.opened);
  agent.socket.push(Buffer.concat(frames));
  agent.socket.push(null);
  expect(await ended).toEndWith(reason);
});

test("a retired connection closes after its last tunnel", async () => {
  using agent = dial(OK);
  const tunnel = await agent.opened;
  agent.connection.retire();
  expect([agent.connection.mayOpen, agent.socket.writableEnded]).toEqual([false, false]);
  agent.socket.push(Buffer.concat([PIECE, END]));
  expect(await outcome(tunnel.end())).toBe("16000 bytes");
  expect(agent.socket.writableEnded).toBeTrue();
});
