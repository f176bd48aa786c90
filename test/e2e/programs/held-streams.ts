// A client that holds streams of several kinds to echo servers, under Node: `held-streams.mjs JOB`.
// Each stream sends a numbered message twice a second and checks its echo. The client prints `NAME
// echo` for each, and `NAME cut: REASON` if the stream breaks. Streams are never reopened. Once the
// file `stop` exists, each stream closes cleanly and the client prints `NAME ended`.
import { existsSync } from "node:fs";
import { request } from "node:http";
import { connect as connectHttp2 } from "node:http2";
import { connect } from "node:net";
import type { Readable, Writable } from "node:stream";
import { connect as connectTls } from "node:tls";
import { Client, credentials } from "@grpc/grpc-js";

export interface HeldStream {
  readonly name: string;
  /** `http`: an upload whose echo is an endless response. `grpc`: grpc-peer.ts, with a unary call beside each message. */
  readonly kind: "tcp" | "tls" | "http" | "grpc" | "hbone";
  readonly host: string;
  readonly port: number;
  /** For `hbone`. */
  readonly key?: { readonly certificates: readonly string[]; readonly keyPem: string };
}

export interface StreamsJob {
  readonly streams: readonly HeldStream[];
  readonly stop: string;
}

const EVERY_MS = 500;
const job = JSON.parse(process.argv[2] ?? "") as StreamsJob;
const asIs = (bytes: Buffer): Buffer => bytes;

function hold(name: string, to: Writable, from: Promise<Readable>, beside?: () => void): void {
  let [count, received, state] = [0, "", "open"];
  const cut = (reason: unknown): void => {
    if (state !== "over") console.log(`${name} cut: ${reason}`);
    state = "over";
  };
  const next = (): void => {
    if (state !== "open") return;
    if (existsSync(job.stop)) {
      state = "ending";
      to.end();
      return;
    }
    to.write(Buffer.from(`${++count};`));
    beside?.();
  };
  to.on("error", cut);
  next();
  void from.then((echo) => {
    echo.on("error", cut).on("close", () => cut("closed"));
    echo.on("data", (bytes: Buffer) => {
      received += bytes;
      if (!received.endsWith(";")) return;
      if (received === `${count};`) console.log(`${name} echo`);
      else cut(`${received} came back for ${count};`);
      received = "";
      setTimeout(next, EVERY_MS);
    });
    echo.on("end", () => {
      if (state !== "ending") return cut("ended early");
      state = "over";
      console.log(`${name} ended`);
    });
  });
}

function holdGrpc({ name, host, port }: HeldStream): void {
  const client = new Client(`${host}:${port}`, credentials.createInsecure());
  const stream = client.makeBidiStreamRequest("/peer.Peer/Hold", asIs, asIs);
  stream.on("status", ({ code }) => console.log(`${name} status ${code}`));
  const call = (): void =>
    void client.makeUnaryRequest("/peer.Peer/Gone", asIs, asIs, Buffer.from("x"), (error) => {
      if (error !== null) console.log(`${name} call failed: ${error.message}`);
    });
  hold(name, stream, Promise.resolve(stream), call);
}

function openTunnel({ host, port, key }: HeldStream) {
  const own = { key: key?.keyPem, cert: key?.certificates.join("\n") };
  const tls = { ...own, host, port: 15_008, ALPNProtocols: ["h2"], rejectUnauthorized: false };
  const session = connectHttp2(`https://${host}:15008`, {
    createConnection: () => connectTls(tls),
  });
  session.on("error", () => {}); // the stream reports the error
  const fields = { ":method": "CONNECT", ":authority": `${host}:${port}` };
  return session.request(fields, { endStream: false });
}

for (const one of job.streams) {
  const { name, kind, host, port } = one;
  if (kind === "grpc") holdGrpc(one);
  else if (kind === "http") {
    const upload = request({ host, port, method: "POST", path: "/echo", agent: false });
    hold(name, upload, new Promise((resolve) => upload.on("response", resolve)));
  } else {
    const socket =
      kind === "hbone"
        ? openTunnel(one)
        : kind === "tls"
          ? connectTls({ host, port, servername: "shop.example.com", rejectUnauthorized: false })
          : connect({ host, port });
    hold(name, socket, Promise.resolve(socket));
  }
}
