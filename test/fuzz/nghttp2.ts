// Uses Node's nghttp2 as a strict HTTP/2 parser. It is independent of our codec, and many apps and
// clients use it.

/** The bytes of one direction of a connection, in Latin-1. */
export interface FrameSample {
  /**
   * The sender of the bytes. For `server` they are responses on streams 1, 3, 5 and so on, to
   * requests with `methods`.
   */
  readonly said: "client" | "server";
  readonly methods: readonly string[];
  readonly text: string;
}
type Fields = readonly (readonly [name: string, value: string])[];
export interface FoundMessage {
  readonly id: number;
  /** In the order received, with pseudo-header fields first. */
  readonly fields: Fields;
  readonly content: string;
  readonly trailers: Fields;
  /** The stream ended normally. */
  readonly isWhole: boolean;
}
export interface Found {
  readonly messages: readonly FoundMessage[];
  /** The RST_STREAM and GOAWAY frames that nghttp2 sent in reaction, as `kind stream code`. */
  readonly faults: readonly string[];
}

/** A script for Node. It reads a JSON list of FrameSample and prints a list of Found. */
const READER = `
const http2 = require("http2");
const { setTimeout: sleep } = require("timers/promises");
const { Duplex } = require("stream");
const settings = { initialWindowSize: 2 ** 31 - 1, maxConcurrentStreams: 1000 };
const pairs = (raw) => raw.reduce((all, one, i) => (i % 2 ? all[all.length - 1].push(one) : all.push([one]), all), []);
function faultsIn(out) {
  const all = Buffer.concat(out);
  const faults = [];
  let at = all.subarray(0, 3).toString() === "PRI" ? 24 : 0;
  for (; at + 9 <= all.length; at += 9 + all.readUIntBE(at, 3)) {
    const kind = all[at + 3];
    if (kind !== 3 && kind !== 7) continue;
    const code = all.readUInt32BE(at + (kind === 3 ? 9 : 13));
    if (code !== 0 && (kind === 7 || (code !== 8 && code !== 5))) faults.push([kind, all.readUInt32BE(at + 5), code].join(" "));
  }
  return faults;
}
function watch(stream, message) {
  stream.on("data", (piece) => { message.content += piece.toString("latin1"); });
  stream.on("trailers", (_, __, raw) => { message.trailers = pairs(raw); });
  stream.on("end", () => { message.isWhole = !stream.aborted && stream.rstCode === 0; });
  stream.on("error", () => {});
}
const PING = Buffer.from("000008060000000000" + "6673686f776e2121", "hex");
const PONG = Buffer.from("000008060100000000" + "6673686f776e2121", "hex");
async function until(claim, ms = 10_000) {
  const end = Date.now() + ms;
  for (let waitMs = 1; !claim() && Date.now() < end; waitMs *= 1.5) await sleep(waitMs);
}
async function read({ said, methods, text }) {
  const out = [];
  const messages = [];
  const wire = new Duplex({ read() {}, write(piece, _, done) { out.push(piece); done(); } });
  const blank = (id, fields) => {
    const message = { id, fields, content: "", trailers: [], isWhole: false };
    messages.push(message);
    return message;
  };
  let session;
  if (said === "client") {
    const server = http2.createServer({ settings });
    server.on("session", (one) => { session = one; one.on("error", () => {}); });
    server.on("sessionError", () => {});
    server.on("stream", (stream, _, __, raw) => watch(stream, blank(stream.id, pairs(raw))));
    server.emit("connection", wire);
  } else {
    session = http2.connect("http://a", { createConnection: () => wire, settings });
    session.on("error", () => {});
    for (const method of methods) {
      const stream = session.request({ ":method": method, ":path": "/" }, { endStream: true });
      stream.on("response", (_, __, raw) => watch(stream, blank(stream.id, pairs(raw))));
      stream.on("error", () => {});
    }
  }
  await until(() => out.length > 0);
  // Frame by frame: what is whole is told before the next one can end the connection.
  const bytes = Buffer.from(text, "latin1");
  const first = said === "client" ? 24 : 0;
  let isCut = false;
  for (let at = 0, end; at < bytes.length; at = end) {
    end = at < first ? first : at + 9 + (at + 3 <= bytes.length ? bytes.readUIntBE(at, 3) : 0);
    wire.push(bytes.subarray(at, Math.min(end, bytes.length)));
    for (let i = 0; i < 10; i++) await new Promise(setImmediate);
    isCut = end > bytes.length;
  }
  // All is read when this is answered, unless it ended before; behind its own GOAWAY nghttp2 reads no more.
  if (!isCut) wire.push(PING);
  const isOver = () => session.destroyed || Buffer.concat(out).includes(PONG) || faultsIn(out).some((fault) => fault.startsWith("7 "));
  await until(isOver, isCut ? 300 : 10_000);
  for (let i = 0; i < 10; i++) await new Promise(setImmediate);
  return { messages, faults: faultsIn(out) };
}
let input = "";
process.stdin.on("data", (piece) => { input += piece; });
process.stdin.on("end", async () => {
  const all = JSON.parse(input);
  const found = [];
  for (let at = 0; at < all.length; at += 50)
    found.push(...(await Promise.all(all.slice(at, at + 50).map(read))));
  // Nothing is taken down before: node aborts at times when sessions of a JavaScript stream are.
  process.stdout.write(JSON.stringify(found), () => process.exit());
});
`;

export function readByNghttp2(all: readonly FrameSample[]): Found[] {
  const node = Bun.spawnSync(["node", "-e", READER], { stdin: Buffer.from(JSON.stringify(all)) });
  if (node.exitCode !== 0) throw new Error(`node failed: ${node.stderr}`);
  return JSON.parse(node.stdout.toString());
}
