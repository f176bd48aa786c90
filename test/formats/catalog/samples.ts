// Samples of the binary formats, and of the texts that are hashed or signed. The record holds what
// today's code writes for each value, and today's code must read the recorded bytes back to it.
import { createPrivateKey } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { keysStatement } from "#agent/api/session/gossip.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import { hostLabel, parseServerName, writeServerName } from "#agent/api/session/mesh-wire.ts";
import { revocationIn, statementOf } from "#agent/api/session/revocations.ts";
import { cloneReason, originalInCloneReason } from "#agent/api/session/session.ts";
import { openCheckpoint, signCheckpoint } from "#agent/audit/checkpoint.ts";
import { EMPTY_TREE, rootHash, withLines } from "#agent/audit/tree.ts";
import { zeroDurations } from "#agent/base/format/phases.ts";
import type { MovedRelay } from "#agent/contracts/mesh/relay-state.ts";
import { unpack } from "#agent/control/session/delta-reader.ts";
import { socketPath } from "#agent/control/upgrade/old-process-messages.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { writeUserUri } from "#agent/io/user-certificate.ts";
import { STATUSES } from "#agent/membership/claim.ts";
import { decodePacket, encodePacket, type Message } from "#agent/membership/codec.ts";
import { Keyring } from "#agent/membership/keyring.ts";
import { readMemoryFile } from "#agent/os/process/memory-file.ts";
import { udpMark } from "#agent/os/sys/marks.ts";
import { FdPassing } from "#agent/os/tcp/fd-passing.ts";
import { storedName } from "#agent/os/tcp/listener-names.ts";
import { DATAGRAM_CRYPTO } from "#agent/os/udp/datagram-crypto.ts";
import { merkleTree } from "#agent/pki/merkle-tree.ts";
import { cookieCipher } from "#agent/pki/oidc/cookie-cipher.ts";
import { chunksOf, digestOf, versionLeaf } from "#agent/pki/version-digest.ts";
import {
  PAYLOAD_AT,
  SEALED_OVERHEAD,
  SESSION_KEY_BYTES,
  SealedDatagrams,
  sessionKeys,
  TAIL,
} from "#agent/protocol/mesh/datagram-cipher.ts";
import {
  FRAME,
  type Frame,
  readFrameHeader,
  readResume,
  readTiming,
  writeFrameHeader,
  writeResume,
  writeTiming,
} from "#agent/protocol/mesh/mux/frame.ts";
import type { FlowFileDeps } from "#agent/proxy/udp/flow-file/file-record.ts";
import { FlowAffinity } from "#agent/proxy/udp/flow-file/flow-affinity.ts";
import { handshakeOf, sessionIdOf } from "#agent/proxy/udp/session/key-phases.ts";
import { greeting, RESUME } from "#agent/proxy/udp/session/session-messages.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { grantIdOf } from "#registry/ca/membership-serial.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { MESH_SECRET_FILE, openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { packsOf } from "#registry/model/unit-packs.ts";
import { bucketOf } from "#registry/store/consul-pages.ts";
import { Sealer } from "#registry/store/seal.ts";
import { keyText } from "#registry/store/store.ts";

export interface Sample {
  readonly source: string;
  readonly value?: unknown;
  /** Bytes are in hex. */
  write(): string;
  /** Absent: both sides compute the text, as for a hash. */
  read?(written: string): unknown;
  /** For a writer whose output varies: what an earlier run wrote. The record holds this instead. */
  readonly earlier?: string;
}

const hex = (bytes: Uint8Array | undefined): string => Buffer.from(bytes ?? []).toString("hex");
const bytesIn = (text: string): Uint8Array => Uint8Array.fromHex(text);
const counting = (length: number, from = 1): Uint8Array =>
  Uint8Array.from({ length }, (_, at) => from + at);

const codec = <T>(
  source: string,
  value: T,
  write: (value: T) => string,
  read: (written: string) => unknown,
): Sample => ({ source, value, write: () => write(value), read });
const computed = (source: string, compute: () => unknown): Sample => ({
  source,
  write: () => String(compute()),
});

const MUX = "agent/protocol/mesh/mux/frame.ts";
const MESH_WIRE = "agent/api/session/mesh-wire.ts";
const DIGEST = "agent/pki/version-digest.ts";
const KEY = counting(32);
const HASHES = ["a", "b", "c"].map((text) => sha256Hex(text));
const AUDIT_TREE = withLines(EMPTY_TREE, ['{"id":"1"}', '{"id":"2"}', '{"id":"3"}']);
const BODIES = ['{"drained":[],"is":"drain"}', '{"is":"released","released":[]}'];
const UNITS = BODIES.map((body) => ({ hash: sha256Hex(body), body }));

const PAIR = { nonce: 0x0102_0304_0506, from: "vm1", to: "vm2" };
const GOSSIP: readonly Message[] = [
  ...(["ping", "ping_req", "relayed", "no_response"] as const).map((is) => ({ is, ...PAIR })),
  { is: "ack", nonce: PAIR.nonce, from: "vm2", isLeaving: true, wallSeconds: 1_800_000_000 },
  { is: "gossip", from: "vm1" },
  { is: "exchange", from: "vm1" },
  { is: "heartbeats_wanted", from: "vm1", to: "vm2", port: 40_000, token: counting(16) },
];
const CLAIMS = STATUSES.map((status) => ({ name: "vm3", status, incarnation: 258, by: "vm1" }));
const keyring = (): Keyring => new Keyring([KEY], counting);

export const SAMPLES: Readonly<Record<string, Sample>> = {
  "server name": codec(
    MESH_WIRE,
    { port: 8080, service: "web", workload: "app", namespace: "shop", host: "vm1" },
    writeServerName,
    parseServerName,
  ),
  "host label": computed(MESH_WIRE, () => hostLabel("Vm1.example.com")),
  "mux header": codec<Frame>(
    MUX,
    { length: 0x1_0000, kind: FRAME.data, stream: 0x0102_0304 },
    (frame) => {
      const bytes = new Uint8Array(8);
      writeFrameHeader(bytes, 0, frame);
      return hex(bytes);
    },
    (text) => {
      const frame: Frame = { length: 0, kind: FRAME.open, stream: 0 };
      return readFrameHeader(bytesIn(text), 0, frame, "dialler") && frame;
    },
  ),
  "mux resume": codec(
    MUX,
    {
      id: hex(counting(20)),
      type: "tcp" as const,
      sent: 2 ** 40 + 1,
      received: 2 ** 33 + 2,
      unackedBytes: 3,
      lostSession: hex(counting(16, 64)),
    },
    (resume) => hex(writeResume(resume)),
    (text) => readResume(bytesIn(text), 0),
  ),
  "mux timing": codec(
    MUX,
    zeroDurations().map((_, at) => at + 0.5) as ReturnType<typeof zeroDurations>,
    (durations) => hex(writeTiming(durations)),
    (text) => readTiming(bytesIn(text), 0),
  ),
  "datagram greeting": computed("agent/proxy/udp/session/session-messages.ts", () =>
    hex(greeting(RESUME, 40_000, KEY)),
  ),
  "datagram keys": computed("agent/proxy/udp/session/key-phases.ts", () => {
    const udp = { datagrams: { crypto: DATAGRAM_CRYPTO } } as UdpContext;
    const keys = handshakeOf(udp, {} as never, { dialler: KEY, acceptor: counting(32, 64) });
    return [keys.keyMaterial, sessionIdOf(udp, keys)].map(hex);
  }),
  datagram: codec(
    "agent/protocol/mesh/datagram-cipher.ts",
    { flow: 7, type: TAIL, payload: "ping" } as const,
    writeDatagram,
    readDatagram,
  ),
  ...Object.fromEntries(
    GOSSIP.map((message) => [
      `gossip ${message.is}`,
      codec(
        "agent/membership/codec.ts",
        { message, claims: message.is === "gossip" ? CLAIMS : [] },
        (packet) => hex(encodePacket(packet)),
        (text) => decodePacket(bytesIn(text)),
      ),
    ]),
  ),
  "gossip encryption": codec(
    "agent/membership/keyring.ts",
    counting(4),
    (bytes) => hex(keyring().seal(bytes)),
    (text) => keyring().open(bytesIn(text)),
  ),
  "gossip keys": computed("agent/api/session/gossip.ts", () =>
    keysStatement(["a2V5", "b2xk"], { epoch: 1, generation: 2 }),
  ),
  "clone reason": codec(
    "agent/api/session/session.ts",
    "10.0.0.1",
    cloneReason,
    originalInCloneReason,
  ),
  "delta pack": {
    ...codec(
      "agent/api/session/deltas.ts",
      UNITS,
      (units) => packsOf(units).join(),
      (text) => valueIn(unpack(text)),
    ),
    earlier: "q1ZKKUrMzEtNUbKKjtVRyixWsoKIKNVyVUO4Rak5qYnFqSlKOgimVXRsLQA=",
  },
  "delta digest": computed(DIGEST, () => [digestOf(HASHES), ...chunksOf(["03", ...HASHES])]),
  "delta proof": computed("agent/pki/merkle-tree.ts", () => {
    const tree = merkleTree(
      HASHES.map((hash) => versionLeaf("vm1", { epoch: 1, version: 2 }, hash)),
    );
    return [tree.root, ...tree.proofOf(0)];
  }),

  "relay batch": codec("agent/os/tcp/fd-passing.ts", [linkRelay()], writeRelays, readRelays),
  "flow record": codec("agent/proxy/udp/flow-file/file-record.ts", true, writeFlow, readFlow),
  "socket names": computed("agent/os/tcp/listener-names.ts", () => [
    storedName(1),
    socketPath("admin.sock", 42),
  ]),
  "udp marks": computed("agent/os/sys/marks.ts", () =>
    [53, 5_060, 65_535].map((port) => udpMark(port).toString(16)),
  ),

  "resource key": computed("registry/store/store.ts", () =>
    keyText({
      apiVersion: "networking.istio.io/v1",
      kind: "Gateway",
      namespace: "shop",
      name: "web",
    }),
  ),
  "consul page": computed("registry/store/consul-pages.ts", () =>
    ["vm1", "vm2", "vm3"].map((host) => bucketOf("hosts", host)),
  ),
  "consul seal": codec(
    "registry/store/seal.ts",
    "{}",
    (text) => new Sealer(KEY).seal("ironmesh/head", text),
    (text) => new Sealer(KEY).open("ironmesh/head", text),
  ),
  "mesh keys": computed("registry/keys/mesh-secret.ts", deriveMeshKeys),
  "sealed secret": {
    ...codec(
      "registry/keys/secret-cipher.ts",
      "secret",
      (text) => new SecretCipher(KEY).seal("name", text),
      (text) => new SecretCipher(KEY).open("name", text),
    ),
    earlier: "LAqe7ypqbA6xg/KnLaVo33Q2zVq16WKnQg/BKlOp06XJxg==",
  },
  "audit tree": computed("agent/audit/tree.ts", () => [
    rootHash(AUDIT_TREE),
    ...AUDIT_TREE.subtrees,
  ]),
  "audit checkpoint": codec(
    "agent/audit/checkpoint.ts",
    AUDIT_TREE,
    writeCheckpoint,
    (text) => openCheckpoint(JSON.parse(text))?.tree,
  ),

  "join token": codec(
    "agent/api/session/join-token.ts",
    {
      servers: ["https://mesh-1:15010"],
      caSha256: hex(KEY),
      host: "web-*",
      serviceAccounts: ["shop/web"],
      expiresAtMs: 1_800_000_000_000,
      secret: "s".repeat(43),
    },
    writeJoinToken,
    (text) => valueIn(parseJoinToken(text)),
  ),
  "token hash": computed("registry/ca/secrets.ts", () => hashOfSecret("secret")),
  identities: computed("agent/api/schema/spiffe.ts", () => [
    hostIdentity("mesh.local", "vm1"),
    serverIdentity("mesh.local"),
  ]),
  "user identity": computed("agent/io/user-certificate.ts", () =>
    writeUserUri({ identity: "user:ann", groups: ["group:shop"] }),
  ),
  serial: computed("registry/ca/membership-serial.ts", () =>
    grantIdOf({ name: "vm1", memberSinceMs: 1, grantGenerations: { "shop/web": 2 } }, "shop/web"),
  ),
  revocation: codec(
    "agent/api/session/revocations.ts",
    {
      id: hex(counting(14)),
      host: "vm1",
      reason: "withdrawn" as const,
      account: "shop/web",
      generation: 2,
      atMs: 3,
      expiresHour: 4,
    },
    statementOf,
    (text) => revocationIn(`${"s".repeat(86)} ${text}`),
  ),
  cookie: {
    ...codec(
      "agent/pki/oidc/cookie-cipher.ts",
      ["secret", "claims"] as const,
      (parts) => cookieCipher.seal("key", "site", ...parts),
      (text) => cookieCipher.open("key", "site", text),
    ),
    earlier: "VqKNb9CgiqUYBPYAZ0HRb8c5owHNol03J7aFFkl8Iy1jtNGJRP9U1YBQyrfxsAHdeyy8xhEpVQ",
  },
};

function valueIn(result: object): unknown {
  return "value" in result ? result.value : result;
}

function datagramCipher(side: "dialler" | "acceptor"): SealedDatagrams {
  return new SealedDatagrams(
    sessionKeys(counting(SESSION_KEY_BYTES), side, DATAGRAM_CRYPTO.aead),
    1,
  );
}

function writeDatagram({
  flow,
  type,
  payload,
}: {
  flow: number;
  type: typeof TAIL;
  payload: string;
}): string {
  const [cipher, out] = [datagramCipher("dialler"), new Uint8Array(64)];
  const seal = () =>
    cipher.seal(flow, { bytes: Buffer.from(payload), start: 0, end: payload.length }, out, 0, type);
  seal(); // the second has a counter other than 0
  return hex(out.subarray(0, seal()));
}

function readDatagram(text: string): unknown {
  const [cipher, bytes] = [datagramCipher("acceptor"), Buffer.from(text, "hex")];
  if (cipher.open(bytes, 0, bytes.length) !== "opened") return undefined;
  const payload = bytes.toString("utf8", PAYLOAD_AT, PAYLOAD_AT + bytes.length - SEALED_OVERHEAD);
  return { flow: cipher.flow, type: cipher.type, payload };
}

/** Only the framing matters here. The record has the schema of a relay. */
function linkRelay(): MovedRelay {
  const side = (from: number) => ({
    end: { is: "link" } as MovedRelay["up"]["end"],
    unsent: counting(1, from),
    unread: counting(2, from + 1),
    unacked: counting(3, from + 3),
    sentBytes: from,
  });
  return { down: side(1), up: side(7), ageMs: 1, idleMs: 2, facts: null };
}

function throughMailbox<T>(
  use: (passing: FdPassing, ends: { reader: number; writer: number }) => T,
): T {
  const passing = new FdPassing();
  const ends = passing.openMailbox();
  if (ends === undefined) throw new Error("cannot open a socket pair");
  try {
    return use(passing, ends);
  } finally {
    for (const fd of [ends.reader, ends.writer]) passing.close(fd);
  }
}

function writeRelays(relays: readonly MovedRelay[]): string {
  return throughMailbox((passing, { reader, writer }) => {
    passing.send(writer, relays);
    const message = passing.receiveDescriptors(reader);
    const [file = -1] = typeof message === "string" ? [] : message.fds;
    const bytes = readMemoryFile(file);
    passing.close(file);
    return hex(bytes);
  });
}

function readRelays(text: string): unknown {
  return throughMailbox((passing, { reader, writer }) => {
    const file = passing.createFile("sample", [bytesIn(text)]) ?? -1;
    passing.sendDescriptors(writer, [file]);
    passing.close(file);
    return passing.receive(reader);
  });
}

function flowIn(flowFile: FlowFileDeps["flowFile"]): FlowAffinity {
  const deps = { flowFile, proxy: { deps: { clock: { wallMs: () => 1_800_000_000_000 } } } };
  return new FlowAffinity(
    deps as FlowFileDeps,
    "shop/web",
    { address: "10.0.0.1", port: 40_000 },
    { address: "10.0.0.2", port: 53 },
  );
}

/** Returns the record's offset in the file, and its bytes. */
function writeFlow(): string {
  let written = "";
  const write = (bytes: Uint8Array, offset: number): void => {
    written = `${offset} ${hex(bytes)}`;
  };
  flowIn({ read: () => {}, write }).set("cluster", "endpoint");
  return written;
}

function readFlow(text: string): boolean {
  const [at, record = ""] = text.split(" ");
  const read = (into: Uint8Array, offset: number) =>
    into.set(offset === Number(at) ? bytesIn(record) : []);
  const flow = flowIn({ read, write: () => {} });
  return flow.hasCluster("cluster") && flow.hasEndpoint("endpoint");
}

function deriveMeshKeys(): string[] {
  const stateDir = mkdtempSync(`${tmpdir()}/ironmesh-formats-`);
  try {
    mkdirSync(`${stateDir}/ca`);
    writeFileSync(`${stateDir}/${MESH_SECRET_FILE}`, hex(KEY));
    const { store, secrets, receipts, gossip } = openMeshKeys(stateDir);
    return [store, secrets, receipts, gossip].map(hex);
  } finally {
    rmSync(stateDir, { recursive: true });
  }
}

function writeCheckpoint(tree: typeof AUDIT_TREE): string {
  const pkcs8 = Buffer.from(`302e020100300506032b657004220420${hex(KEY)}`, "hex");
  const privateKey = createPrivateKey({ key: pkcs8, format: "der", type: "pkcs8" });
  const { log, details } = signCheckpoint(
    { origin: "mesh.local", privateKey },
    "operators",
    tree,
    0,
  );
  return JSON.stringify({ log, details });
}
