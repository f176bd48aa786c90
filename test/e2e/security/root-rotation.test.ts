// Tests `meshctl ca rotate` with real agents under load. Certificates last a day, so only the
// rotation renews them. The tests of each mesh build on each other.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { endsAtRoot } from "#agent/pki/trust-bundle.ts";
import type { HeldStream } from "#test/e2e/programs/held-streams.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { BACKEND, DATAGRAMS, PEERS, UID } from "#test/e2e/support/ports.ts";
import { HELD_STREAMS, StreamHolder } from "#test/e2e/support/stream-holder.ts";
import { ON_CONSUL, startConsul, startSecondServer } from "#test/e2e/support/two-servers.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";

const can = await canRun("a root rotation");
let mesh: Mesh;
let holders = 0;
let calls: Record<string, () => Promise<void>>;

async function up(isOnConsul: boolean): Promise<void> {
  mesh = await Mesh.up({
    serverArgs: isOnConsul ? ON_CONSUL : [],
    prepare: isOnConsul ? startConsul : undefined,
  });
  const peer = await mesh.hosts.nodeProgram(
    new URL("../programs/grpc-peer.ts", import.meta.url).pathname,
  );
  mesh.hosts.spawn("b", ["node", peer, "serve", `${PEERS.grpc}`], { uid: UID.grpc, log: "grpc" });
  const [client, app] = [await mesh.remote("a", UID.client), await mesh.remote("b", UID.datagrams)];
  await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.echo);
  // With a second identity, the mesh listener of b has no default certificate to renew.
  await mesh.meshctl("host", "grant", "add", "b", "default/calls");
  const grpc = peerWorkload("calls", UID.grpc, 80, PEERS.grpc, "GRPC").replace(
    "serviceAccount: backend",
    "serviceAccount: calls",
  );
  await mesh.apply(grpc + peerWorkload("logs", UID.datagrams, 514, DATAGRAMS.echo, "UDP"));
  await eventually("the gRPC server starts", () => mesh.log("grpc").includes("serving"), 30_000);
  const tcp = {
    host: (await mesh.vipOf("raw.default.mesh")).vip4,
    port: BACKEND.counter,
    send: "abc",
    ends: true,
  };
  calls = {
    http: async () => expect((await mesh.curl("http://web/")).code).toBe("200"),
    tcp: async () => expect((await client.run((kit, o) => kit.converse(o), tcp)).text).toBe("3\n"),
  };
  const udp = {
    host: (await mesh.vipOf("logs.default.mesh")).vip4,
    port: 514,
    sizes: [64],
    socket: "flow",
    withinMs: 10_000,
  };
  calls["udp"] = async () =>
    expect(await client.run((kit, o) => kit.datagrams(o), udp)).toEqual([64]);
  await untilCallsSucceed();
}

async function untilCallsSucceed(): Promise<void> {
  for (const [name, call] of Object.entries(calls))
    await eventually(
      `${name} succeeds`,
      () =>
        call().then(
          () => true,
          () => false,
        ),
      60_000,
    );
}

async function hold(...streams: readonly HeldStream[]): Promise<StreamHolder> {
  const log = `holder-${++holders}`;
  const holder = new StreamHolder(streams, `${mesh.hosts.directory}/${log}.stop`, () =>
    mesh.log(log),
  );
  const command = ["node", await mesh.hosts.nodeProgram(HELD_STREAMS), holder.job];
  mesh.hosts.spawn("a", command, { uid: UID.client, log });
  await holder.expectAlive();
  return holder;
}

const holdStreams = () =>
  hold(
    { name: "grpc", kind: "grpc", host: "calls", port: 80 },
    { name: "tcp", kind: "tcp", host: "raw", port: 9000 },
    { name: "http", kind: "http", host: "web", port: 80 },
  );

/** Rejects if any request, datagram or open stream fails during `change`. */
async function underLoad(change: () => Promise<unknown>): Promise<void> {
  const holder = await holdStreams();
  let isOver = false;
  const load = Object.entries(calls).map(async ([name, call]) => {
    let count = 0;
    for (; !isOver; count++) await Promise.all([call(), Bun.sleep(100)]);
    return `${count} ${name}`;
  });
  const changed = change()
    .then(() => holder.expectAlive())
    .finally(() => {
      isOver = true;
    });
  const [, ...counts] = await Promise.all([changed, ...load]);
  console.log(`no failure in ${counts.join(", ")}`);
  await holder.end();
}

const read = (state: string, path: string) =>
  readFileSync(`${mesh.stateOf(state)}/${path}`, "utf8");
const anchorsOf = (host: string): string[] => JSON.parse(read(`agent-${host}`, "trust.json")).roots;
const rootsOf = (host: string): string[] => anchorsOf(host).map(rootOf);
const rotate = (...words: string[]) =>
  mesh.hosts.run(
    "c",
    [mesh.executable ?? "", "ca", "rotate", ...words, "--state-dir", mesh.stateOf("server")],
    { uid: 0 },
    170_000,
  );
const restart = () => mesh.kill("server").then(() => void mesh.startServer());

/** Runs the command, and each action as soon as a server has entered its phase. */
async function rotateWith(actions: Record<string, () => Promise<unknown>>, ...words: string[]) {
  const count = (phase: string) =>
    (mesh.log("server") + mesh.log("server-2")).split(`phase ${phase}`).length;
  const before = Object.entries(actions).map(
    ([phase, action]) => [phase, action, count(phase)] as const,
  );
  const ran = rotate(...words);
  for (const [phase, action, seen] of before) {
    await eventually(`phase ${phase} begins`, () => count(phase) > seen, 90_000);
    if (phase === "distribute") await Bun.sleep(2_000); // the command awaits its first response
    await action();
  }
  return ran;
}

/** Sends an HTTP/2 preface to b's mesh port with this key. Resumes the previous TLS session, if asked. */
async function isAccepted(
  key: ReturnType<Mesh["clientKey"]>,
  isResuming: boolean,
): Promise<boolean> {
  const options = {
    host: ADDRESS.b,
    port: 15_008,
    servername: "8080.web.backend.default.ironmesh",
    cert: key.certificates.join(""),
    key: key.keyPem,
  };
  return mesh.world.run(
    (kit, given, resumes) =>
      new Promise<boolean>((resolve) => {
        const session = resumes ? Buffer.from(kit.texts.at(-1) ?? "", "base64") : undefined;
        const socket = process
          .getBuiltinModule("node:tls")
          .connect({ ...given, session, ALPNProtocols: ["h2"], rejectUnauthorized: false });
        socket.on(
          "session",
          (ticket: Buffer) => resumes || kit.texts.push(ticket.toString("base64")),
        );
        socket.on("error", () => resolve(false)).on("close", () => resolve(false));
        socket
          .once("data", () => socket.end(() => resolve(true)))
          .write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
      }),
    options,
    isResuming,
  );
}

describe.skipIf(!can)("on SQLite", () => {
  beforeAll(() => up(false));
  afterAll(() => mesh?.down());

  test("a rotation to the operator's CA fails no request, with the server killed in each phase", async () => {
    const { directory } = mesh.hosts;
    const cacerts = opensslCa(directory, opensslCa(directory, undefined, { key: "RSA" }));
    execFileSync("chown", ["-R", `${UID.server}`, cacerts]);
    const oldKey = mesh.clientKey();
    const renew = async () => {
      await restart();
      expect([await isAccepted(oldKey, false), await isAccepted(oldKey, true)]).toEqual([
        true,
        true,
      ]);
    };
    await underLoad(async () =>
      expect(
        await rotateWith({ distribute: restart, renew, retire: restart }, "--cacerts", cacerts),
      ).toMatchObject({ code: 0 }),
    );
    const root = readFileSync(`${cacerts}/root-cert.pem`, "utf8");
    expect([rootsOf("a"), rootsOf("b")]).toEqual([[root], [root]]);
    const [anchor = ""] = anchorsOf("a");
    expect(endsAtRoot(mesh.clientKey().certificates, anchor)).toBe(true);
    // Each of the four threads has its own ticket key.
    for (let i = 0; i < 24; i++) expect(await isAccepted(oldKey, i < 20)).toBe(false);
    // The last phase may have ended before its kill, and the server is then still starting.
    const readAudit = () => mesh.meshctl("auth", "audit").catch(() => "");
    await eventually("the rotation is audited", async () =>
      (await readAudit()).includes("rotate root CA: completed"),
    );
  });

  test("a host restarts without a server afterwards", async () => {
    await Promise.all([mesh.kill("server"), mesh.kill("b")]);
    mesh.startAgent("b");
    await untilCallsSucceed();
    mesh.startServer();
    await eventually(
      "the server starts",
      async () => (await rotate("--status")).code === 0,
      30_000,
    );
  });

  test("an abort after the renewal fails no request", async () => {
    const [root = ""] = rootsOf("a");
    const [anchor = ""] = anchorsOf("a");
    const renew = async () => {
      await eventually("a renews", () => !endsAtRoot(mesh.clientKey().certificates, anchor));
      expect(await rotate("--abort")).toMatchObject({ code: 0 });
    };
    await underLoad(async () =>
      expect((await rotateWith({ renew }, "--built-in")).stderr).toContain("aborted"),
    );
    expect(rootsOf("b")).toEqual([root]);
  });

  test("--compromised cuts open connections, also of old processes, and hosts recover", async () => {
    const [holder, oldKey] = [await holdStreams(), mesh.clientKey()];
    for (const host of ["a", "b"] as const) expect((await mesh.upgrade(host)).code).toBe(0);
    await holder.expectAlive();
    expect(await isAccepted(oldKey, false)).toBe(true);
    expect(await rotate("--compromised", "--built-in")).toMatchObject({ code: 0 });
    const startMs = Date.now();
    await eventually(
      "all streams are cut",
      () => holder.log().match(/ cut: /g)?.length === 3,
      30_000,
    );
    const cutMs = Date.now() - startMs;
    await untilCallsSucceed();
    console.log(`cut after ${cutMs} ms, recovered after ${Date.now() - startMs} ms`);
    for (let i = 0; i < 24; i++) expect(await isAccepted(oldKey, i < 20)).toBe(false);
    expect((await mesh.operate("status")).stderr).toContain("compromised root");
  });
});

describe.skipIf(!can)("on Consul", () => {
  beforeAll(() => up(true));
  afterAll(() => mesh?.down());

  test("a rotation fails no request with a server killed in each phase, and a server that was off follows", async () => {
    const second = await startSecondServer(mesh);
    await eventually(
      "the hosts learn of it",
      () => ["a", "b"].every((host) => existsSync(`${mesh.stateOf(`agent-${host}`)}/servers.json`)),
      20_000,
    );
    const before = read("server", "ca-sha256");
    const renew = () => Promise.all([once(second, "exit"), second.kill("SIGKILL")]);
    await underLoad(async () => {
      expect((await mesh.upgrade("a")).code).toBe(0); // the streams stay in an old process
      expect(await rotateWith({ distribute: restart, renew, retire: restart })).toMatchObject({
        code: 0,
      });
    });
    expect(read("server", "ca-sha256")).not.toBe(before);
    await startSecondServer(mesh);
    await eventually(
      "it stores the CA",
      () => read("server-2", "ca/root-private.pem") === read("server", "ca/root-private.pem"),
      20_000,
    );
    await eventually(
      "the servers query each other",
      async () => /2 of 2 hosts confirmed\n/.test((await rotate("--status")).stdout),
      30_000,
    );
  });
});
