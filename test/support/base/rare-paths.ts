// Runs the parts of the runtime that an agent reaches only with unusual input or in optional features.
// record-pages.ts compiles this program, and counts its pages as used.
import { createPublicKey, generateKeyPairSync, randomBytes, sign, verify } from "node:crypto";
import { lookup, Resolver } from "node:dns/promises";
import { once } from "node:events";
import { connect, createServer } from "node:http2";
import { get } from "node:https";
import type { AddressInfo } from "node:net";
import { promisify } from "node:util";
import { brotliCompressSync, gunzip, gzipSync, zstdCompressSync } from "node:zlib";

async function http2Call() {
  const server = createServer((_, response) => response.end("x")).listen(0, "127.0.0.1");
  await once(server, "listening");
  const session = connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  await once(session.request({ ":path": "/" }).end().resume(), "end");
}

function signatures() {
  const data = Buffer.from("a");
  for (const { publicKey, privateKey } of [
    generateKeyPairSync("rsa", { modulusLength: 2_048 }),
    generateKeyPairSync("ec", { namedCurve: "P-384" }),
    generateKeyPairSync("ec", { namedCurve: "P-521" }),
    generateKeyPairSync("ed25519"),
  ]) {
    const hash = publicKey.asymmetricKeyType === "ed25519" ? null : "sha512";
    const key = createPublicKey({ key: publicKey.export({ format: "jwk" }), format: "jwk" });
    verify(hash, data, key, sign(hash, data, privateKey));
  }
}

function refusedQuery() {
  const resolver = new Resolver({ timeout: 50, tries: 1 });
  resolver.setServers(["127.0.0.1:9"]);
  return resolver.resolve4("a.test");
}

const text = randomBytes(100_000).toString("hex");
const overflow = (): number => overflow() + 1;

const PATHS: (() => unknown)[] = [
  () => [new URL("https://bücher.例え.example/ä?ß"), new URL("https://xn--bcher-kva.example/")],
  () => ["ĞİΣ例".toLowerCase(), "ßğ".toUpperCase(), /\p{L}ğ/iu.test("éĞ")],
  () => [Date.parse("Sat, 09 Jan 2027 13:51:46"), new Date().toUTCString()],
  () => [brotliCompressSync(text), zstdCompressSync(text), promisify(gunzip)(gzipSync(text))],
  () => once(get("https://127.0.0.1:9/"), "response"),
  () => lookup("localhost", { all: true }),
  () => [(2n ** 200n).toString(), JSON.parse("{")],
  () => new WebAssembly.Module(new Uint8Array(9)),
  http2Call,
  signatures,
  refusedQuery,
  overflow,
];

for (const outcome of await Promise.allSettled(PATHS.map(async (path) => await path())))
  if (outcome.status === "rejected") String(outcome.reason.stack);
console.log("done");
await Bun.stdin.text();
process.exit(0);
