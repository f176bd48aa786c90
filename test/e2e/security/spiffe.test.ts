// Tests the Workload API and the bundle endpoint with SPIFFE libraries, against real agents.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { chownSync, cpSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { dirname } from "node:path";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { addContainer } from "#test/e2e/support/container.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("the Workload API");
const CLIENT = "spiffe://mesh.local/ns/default/sa/client";
const OTHER = "spiffe://mesh.local/ns/default/sa/other";
let mesh: Mesh;
let program: string;
let socket: string;

const declare = (
  name: string,
  processes: string,
  api = "workloadApi: X509_AND_JWT",
  account = name,
) =>
  mesh.apply(`{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: ${name} },
    spec: { hosts: [a], serviceAccount: ${account}, process: { ${processes} }, ${api} } }`);
const command = (...args: string[]) => [
  "env",
  `SPIFFE_ENDPOINT_SOCKET=unix://${socket}`,
  program,
  ...args,
];
const runAs = async (uid: number, words: string[]) =>
  (await mesh.hosts.run("a", words, { uid }, 120_000)).stdout.trim();
const call = (...args: string[]) => runAs(UID.client, command(...args));
const untilServed = () => eventually("the API serves", async () => (await call("x509")) === CLIENT);

/** Runs `action`, and waits until the watching client prints `text`. */
async function expectWatched(text: string, action: () => Promise<unknown>): Promise<void> {
  const from = mesh.log("watch").length;
  await action();
  await eventually(
    `the client prints ${text}`,
    () => mesh.log("watch").includes(text, from),
    20_000,
  );
}

beforeAll(async () => {
  if (!can) return;
  const directory = `/run/im-spiffe-${process.pid}`;
  mkdirSync(directory, { mode: 0o755 });
  chownSync(directory, UID.agent, UID.agent);
  socket = `${directory}/api.sock`;
  mesh = await Mesh.up({ agentArgsOnA: ["--workload-api-socket", socket] });
  program = mesh.hosts.publicDir.copy(
    execFileSync("bash", ["test/peers/spiffe"], { encoding: "utf8" }).trim(),
    "spiffe",
  );
  expect(await call("x509")).toContain("no such file");
  await mesh.meshctl("host", "grant", "add", "a", "default/other");
  await declare("client", `uid: ${UID.client}`);
  await untilServed();
  // On a busy machine, the first RSA key can take longer than one request may.
  await eventually("the server has a key", async () => (await call("jwt", "a")).startsWith("ey"));
  mesh.hosts.spawn("a", command("watch"), { uid: UID.client, log: "watch" });
});
afterAll(async () => {
  if (!can) return;
  const log = mesh?.log("agent-a");
  await mesh?.down();
  rmSync(dirname(socket), { recursive: true });
  expect(log).not.toContain("internal error");
});

describe.skipIf(!can)("go-spiffe", () => {
  test("passes all five calls", async () => {
    expect(await call("x509")).toBe(CLIENT);
    const token = await call("jwt", "vault");
    expect(await call("validate", token, "vault")).toBe(CLIENT);
    expect(await call("validate", token, "cloud")).toContain("InvalidArgument");
    expect(await call("validate", `${token.slice(0, -8)}AAAAAAAA`, "vault")).toContain(
      "verification fails",
    );
    expect(await call("subject", CLIENT)).toBe(CLIENT);
    expect(await call("subject", OTHER)).toContain("PermissionDenied");
    expect(await call("repeat")).toBe("done");
  });

  test("can connect while its other calls use all of its tenant's time", async () => {
    const busy = ["busy-1", "busy-2", "busy-3", "busy-4"].map((log) =>
      mesh.hosts.spawn("a", command("repeat"), { uid: UID.client, log }),
    );
    try {
      const untilMs = performance.now() + 4_000;
      while (performance.now() < untilMs) expect(await call("x509")).toBe(CLIENT);
    } finally {
      for (const child of busy) child.kill();
    }
  });

  test("verifies both kinds of SVID with the bundle endpoint", async () => {
    const url = `https://${ADDRESS.c}:15010/spiffe/bundle`;
    expect(await call("endpoint", url, serverIdentity("mesh.local"))).toBe(`${CLIENT} ${CLIENT}`);
  });
});

describe.skipIf(!can)("other SPIFFE libraries", () => {
  test.each([
    ["java", ["java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", ".:*", "Client"]],
    ["python", ["/usr/bin/python3", "-S", "client.py"]],
  ])("the one for %s passes all five calls", async (language, words) => {
    const clients = execFileSync("bash", ["test/peers/spiffe-clients"], {
      encoding: "utf8",
    }).trim();
    const directory = `${dirname(program)}/${language}`;
    cpSync(`${clients}/${language}`, directory, { recursive: true, preserveTimestamps: true });
    const env = ["env", "-C", directory, `SPIFFE_ENDPOINT_SOCKET=unix://${socket}`];
    const ran = await mesh.hosts.run("a", [...env, ...words], { uid: UID.client }, 300_000);
    expect(ran.stdout, ran.stderr).toBe(`${CLIENT}\n`.repeat(3));
  });

  test("may send any authority to the API, but not to the data path", async () => {
    const curl = (authority: string, ...args: string[]) =>
      runAs(UID.client, [
        "curl",
        "-si",
        "--http2-prior-knowledge",
        `-Hhost: ${authority}`,
        ...args,
      ]);
    const grpc = [
      "--unix-socket",
      socket,
      "-XPOST",
      "-Hcontent-type: application/grpc",
      "http://a/",
    ];
    for (const authority of [
      socket,
      encodeURIComponent(socket),
      `unix://${socket}`,
      "[::]:50051",
      "/run/my app/é#1",
    ])
      expect(await curl(authority, ...grpc)).toContain("lacks the metadata");
    expect(await curl("web", "http://web/")).toStartWith("HTTP/2 200");
    expect(await curl(socket, "http://web/")).toStartWith("HTTP/2 400");
  });
});

describe.skipIf(!can)("the Workload API", () => {
  test("denies a Workload without the opt-in, although it shares the account", async () => {
    expect(await runAs(0, command("x509"))).toContain("no Workload selects");
    await declare("other", "others: true", "", "client");
    expect(await runAs(0, command("jwt", "a"))).toContain("does not set workloadApi");
    await declare("other", "others: true", "workloadApi: JWT", "client");
    expect(await runAs(0, command("jwt", "a"))).toStartWith("ey");
    expect(await runAs(0, command("x509"))).toContain("PermissionDenied");
    expect(await runAs(UID.agent, command("jwt", "a"))).toContain("PermissionDenied");
  });

  test("identifies a container by its address, and never by its uid", async () => {
    const box = await addContainer(mesh.hosts, "a");
    const inBox = () => box.exec("setpriv", `--reuid=${UID.client}`, ...command("x509"));
    try {
      await declare("other", "network: 172.18.0.0/16");
      await box.exec("ip", "address", "add", "172.18.0.2/16", "dev", "eth0");
      expect(await inBox()).toContain("no Workload selects");
      await declare("other", `network: ${box.address}`);
      expect(await inBox()).toContain(OTHER);
      const thief = await addContainer(mesh.hosts, "a", 1);
      try {
        await runAs(0, ["ip", "link", "set", "veth1", "master", "docker0"]);
        await thief.exec("ip", "address", "add", `${box.address}/32`, "dev", "eth0");
        expect(await thief.exec(...command("x509"))).toContain("another container");
      } finally {
        await thief.remove();
      }
    } finally {
      await box.remove();
    }
  });

  test("rejects a request without the security header, and one that is too long", async () => {
    const curl = (...args: string[]) =>
      runAs(UID.client, [
        "curl",
        "-si",
        "--http2-prior-knowledge",
        "--unix-socket",
        socket,
        "-Hcontent-type: application/grpc",
        ...args,
        "http://a/SpiffeWorkloadAPI/FetchJWTSVID",
      ]);
    expect(await curl("-XPOST")).toContain("grpc-status: 3");
    expect(await curl("-Hworkload.spiffe.io: true", "-d", "x".repeat(9_000))).toContain(
      "grpc-status: 8",
    );
  });

  test("closes a connection that another process than its opener writes to", async () => {
    // Sends the preface, SETTINGS and a PING, and prints whether the PING returns.
    const script = String.raw`$s = IO::Socket::UNIX->new($ARGV[0]); sysread $s, $_, 99;
      if ($ARGV[1] && fork) { wait; exit }
      syswrite $s, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0\0\0\10\6\0\0\0\0\0pingpong";
      while (sysread $s, $_, 99) { if (/pingpong/) { print "served"; exit } } print "closed"`;
    const ping = (forks: string) =>
      runAs(UID.client, ["perl", "-MIO::Socket", "-e", script, socket, forks]);
    expect([await ping("0"), await ping("1")]).toEqual(["served", "closed"]);
  });

  test("keeps a tenant's streams while another opens too many connections", async () => {
    const held = [];
    for (let i = 0; i < 1_200; i++) {
      const one = connect(socket).on("error", () => one.destroy());
      held.push(one);
      await new Promise((resolve) => one.on("data", resolve).on("close", resolve));
    }
    expect(await call("x509")).toBe(CLIENT);
    expect(held.filter((one) => !one.destroyed).length).toBeLessThan(1_024);
    expect(mesh.log("watch")).not.toContain("error");
    for (const one of held) one.destroy();
  });
});

describe.skipIf(!can)("a stream", () => {
  test("follows a renewal", () => expectWatched("serial", () => mesh.renew("a")));

  test("follows the rotation of a compromised key, whose tokens become invalid", async () => {
    const old = await call("jwt", "vault");
    const key = /key \S+/.exec(await mesh.meshctl("ca", "spiffe", "rotate", "--compromised"))?.[0];
    await expectWatched(`${key}`, () => call("jwt", "new"));
    expect(await call("validate", old, "vault")).toContain("verification fails");
    expect(await call("validate", await call("jwt", "vault"), "vault")).toBe(CLIENT);
  });

  test("follows root rotations, and a compromised root takes the JWT key with it", async () => {
    const rotate = (...args: string[]) =>
      mesh.operate("ca", "rotate", ...args, "--state-dir", mesh.stateOf("server"));
    const old = await call("jwt", "vault");
    await expectWatched("roots 2", () => rotate("--pause"));
    await rotate("--resume");
    expect(await call("validate", old, "vault")).toBe(CLIENT);
    await expectWatched("key ", () => rotate("--compromised"));
    await untilServed();
    expect(await call("validate", old, "vault")).toContain("verification fails");
    const state = mesh.stateOf("server");
    const hash = readFileSync(`${state}/ca-sha256`, "utf8").trim();
    await mesh.meshctl(
      "auth",
      "login",
      `https://${ADDRESS.c}:15010`,
      "--ca-sha256",
      hash,
      "--token-file",
      `${state}/operator-token`,
      "--context",
      "e2e",
    );
  });

  test("ends with the opt-in", async () => {
    await expectWatched("PermissionDenied", () => declare("client", `uid: ${UID.client}`, ""));
    await expectWatched("serial", () => declare("client", `uid: ${UID.client}`));
  });

  test("resumes after the agent restarts without a server", async () => {
    const token = await call("jwt", "vault");
    await mesh.kill("server");
    expect(await call("jwt", "vault")).toBe(token);
    expect(await call("jwt", "uncached")).toContain("Unavailable");
    await mesh.kill("a");
    await expectWatched("serial", async () => mesh.startAgent("a"));
    await expectWatched("key ", async () => mesh.startServer());
  });

  test("ends with the grant, and with the host's membership", async () => {
    const grant = (...words: string[]) =>
      mesh.meshctl("host", "grant", ...words, "a", "default/client");
    await expectWatched("PermissionDenied", () => grant("remove", "--yes"));
    expect(await call("jwt", "vault")).toContain("PermissionDenied");
    await expectWatched("serial", () => grant("add"));
    await expectWatched("PermissionDenied", () => mesh.meshctl("host", "remove", "a", "--yes"));
    await mesh.kill("a", "SIGTERM");
    mesh.startAgent("a");
    await mesh.untilServing("a");
    await eventually("the API responds", async () => !(await call("x509")).includes("Unavailable"));
    expect(await call("x509")).toContain("PermissionDenied");
  });
});
