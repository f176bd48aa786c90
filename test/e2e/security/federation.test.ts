// Two meshes with the same trust domain, host names, Workloads and addresses federate through a
// gateway on each side. West calls the services that east exports.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { rmSync, writeFileSync } from "node:fs";
import type { CallsJob } from "#test/e2e/programs/steady-calls.ts";
import {
  PARTNER_ACCOUNTS as accounts,
  allowing,
  gatewayOf,
  Site,
  shopOn,
} from "#test/e2e/support/partners.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const BILLING = "billing.shop.east.partner";
const WEB = "west/ns/shop/sa/web";
let east: Site;
let west: Site;

const asWeb = (...command: string[]) => west.run("one", command, { uid: UID.client });
const curl = async (...args: string[]) =>
  (await asWeb("curl", "-s", "-m", "20", "-w", "\n%{http_code}", ...args)).stdout;
const statusOf = async (url: string) => (await curl(url)).slice(-3);
const exchange = async (host: string, port: number) =>
  (await asWeb("sh", "-c", `echo hello | socat -t 10 - TCP:${host}:${port}`)).stdout;

async function startApps(host: "one" | "two"): Promise<void> {
  east.spawn(host, ["node", await east.program("backend")], {
    uid: UID.backend,
    log: `app-${host}`,
  });
  const grpc = ["node", await east.program("grpc-peer"), "serve", "50051"];
  east.spawn(host, grpc, { uid: UID.grpc, log: `grpc-${host}` });
  await eventually("the apps listen", async () => {
    const { stdout } = await east.run(host, ["ss", "-Htln"], { uid: 0 });
    return [":9020 ", ":50051 "].every((port) => stdout.includes(port));
  });
}

/** Returns the calls that failed while `during` ran. */
async function failuresDuring(during: () => Promise<unknown>): Promise<string[]> {
  const [stop, log] = [`${west.directory}/stop`, `calls-${performance.now()}`];
  const calls: CallsJob["calls"] = [
    { name: "new", kind: "http", host: BILLING, port: 80 },
    { name: "pooled", kind: "http", host: BILLING, port: 80, isReused: true },
    { name: "tcp", kind: "tcp", host: BILLING, port: 9000 },
  ];
  rmSync(stop, { force: true });
  const command = ["node", await west.program("steady-calls"), JSON.stringify({ calls, stop })];
  west.spawn("one", command, { uid: UID.client, log });
  const count = (pattern: RegExp) => west.log(log).match(pattern)?.length ?? 0;
  const twentyMore = (before = count(/\n/g)) =>
    eventually("calls continue", () => count(/\n/g) > before + 20, 60_000);
  await twentyMore();
  await during();
  await twentyMore();
  writeFileSync(stop, "");
  await eventually("the calls end", () => count(/ ended/g) === calls.length, 30_000);
  return west.log(log).match(/.* failed.*/g) ?? [];
}

/** Opens a TCP connection, and returns a function that tells whether it has ended. */
async function holdConnection(): Promise<() => boolean> {
  const log = `held-${performance.now()}`;
  const script = `socat -u TCP:${BILLING}:9010 -; echo over`;
  west.spawn("one", ["sh", "-c", script], { uid: UID.client, log });
  await eventually("the server greets", () => west.log(log).includes("220 ready"));
  return () => west.log(log).includes("over");
}

describe.if(await canRun("federation"))("two meshes with overlapping addresses", () => {
  beforeAll(async () => {
    const subnet = "10.82.0";
    [east, west] = await Site.pair(
      { subnet, accounts, hosts: ["one", "two", "gate"] },
      { subnet, accounts, hosts: ["one", "gate"] },
    );
    await east.apply(`${shopOn(["one", "two"])}---${gatewayOf(east)}`);
    await west.apply(`${shopOn(["one"])}---${gatewayOf(west)}`);
    await Promise.all([startApps("one"), startApps("two")]);
  }, 300_000);
  afterAll(() => Promise.all([east?.down(), west?.down()]));

  test("connect with one command each, and show only the exported services", async () => {
    const first = await east.connect(west, "--export", "billing.shop,calls.shop");
    expect(first).toContain(`--server ${east.url} --ca-sha256 ${east.caSha256}`);
    expect(await west.connect(east)).toContain("east is connected; imported services: 2");
    const stored = await west.meshctl(
      "get",
      "trustdomain",
      "east",
      "-n",
      "istio-system",
      "-o",
      "json",
    );
    expect(stored).toContain(east.address);
    for (const hidden of ["ledger", "10.82.0", '"two"']) expect(stored).not.toContain(hidden);
    expect(await west.meshctl("cluster", "partner", "list")).toMatch(
      /east +connected +import +billing\.shop\.east\.partner +80,9000,9010 +2/,
    );
  });

  test("deny the partner until a policy names it", async () => {
    await eventually("the call arrives", async () => (await statusOf(BILLING)) === "403");
    expect(await exchange(BILLING, 9000)).toBe("");
    const lookalikes = [{ principals: ["*", "*/ns/shop/sa/web", "mesh.local/ns/shop/sa/web"] }];
    await east.apply(allowing(...lookalikes, { namespaces: ["shop"] }, { trustDomains: ["*"] }));
    expect(await curl("-i", BILLING)).toMatch(/^(?![\s\S]*shop\/callers)[\s\S]*403$/);
    expect(await exchange(BILLING, 9000)).toBe("");
  });

  test("carry HTTP, gRPC and TCP with the caller's identity", async () => {
    await east.apply(allowing({ principals: [WEB] }));
    const forged = ["-H", "x-forwarded-client-cert: URI=spiffe://mesh.local/ns/shop/sa/admin"];
    expect(await curl(...forged, BILLING)).toContain(
      `"x-forwarded-client-cert":"By=spiffe://mesh.local/ns/shop/sa/billing;URI=spiffe://${WEB}"`,
    );
    expect(await exchange(BILLING, 9000)).toBe("hello\n");
    expect(await exchange(BILLING, 9010)).toContain("250 hello");
    expect(await curl("-o", "/dev/null", `${BILLING}/size/20000000`)).toBe("\n200");
    const grpc = [await west.program("grpc-peer"), "both", "calls.shop.east.partner:50051"];
    const called = await asWeb("node", ...grpc, JSON.stringify({ count: 50, bytes: 1_000 }));
    expect(JSON.parse(called.stdout)).toMatchObject({ count: 50 });
    await eventually("the access log has the identity", () =>
      (east.log("one") + east.log("two")).includes(`"spiffe://${WEB}"`),
    );
    const toEast = async (host: "one" | "gate") =>
      (await west.run(host, ["ss", "-Htn", "dst", east.address], { uid: 0 })).stdout;
    expect([await toEast("one"), await toEast("gate")]).toEqual([
      "",
      expect.stringContaining(":15443"),
    ]);
    const other = await west.run("one", ["curl", "-s", "-w", "%{http_code}", BILLING], { uid: 0 });
    expect(other.stdout).toEndWith("403");
  });

  test("lose no call while an app or a host is down", async () => {
    await east.kill("app-two");
    await east.kill("grpc-two");
    expect(await failuresDuring(async () => {})).toEqual([]);
    const grpc = [await west.program("grpc-peer"), "gone", "calls.shop.east.partner:50051"];
    for (let i = 0; i < 4; i++) expect((await asWeb("node", ...grpc)).stdout).toContain("0 gone");
    await startApps("two");
    await east.kill("two");
    expect(await failuresDuring(async () => {})).toEqual([]);
    east.startAgent("two");
    await east.untilServing("two");
  }, 180_000);

  test("lose no call while both rotate their roots, and wait for an absent partner", async () => {
    const isOver = await holdConnection();
    const rotate = (site: Site) =>
      site.meshctl("ca", "rotate", "--state-dir", `${site.directory}/server`, "--yes");
    const before = [east.caSha256, west.caSha256];
    const failures = await failuresDuring(async () => {
      await west.kill("server");
      const first = rotate(east);
      const status = ["ca", "rotate", "--status", "--state-dir", `${east.directory}/server`];
      await eventually("the rotation waits for west", async () =>
        (await east.meshctl(...status)).includes("The partner west has not confirmed"),
      );
      await west.startServer();
      await Promise.all([first, rotate(west)]);
    });
    expect(failures).toEqual([]);
    expect([east.caSha256, west.caSha256].filter((hash) => before.includes(hash))).toEqual([]);
    expect(isOver()).toBe(false);
  }, 400_000);

  test("end open connections with the export, and with the partner", async () => {
    const change = (...args: string[]) => east.meshctl("cluster", "partner", ...args, "--yes");
    for (const ending of [
      ["connect", "west", "--unexport", "billing.shop", "--now"],
      ["disconnect", "west"],
    ]) {
      await change("connect", "west", "--export", "billing.shop", "--now");
      await eventually("calls work", async () => (await statusOf(BILLING)) === "200", 90_000);
      const isOver = await holdConnection();
      await change(...ending);
      await eventually("the connection ends", isOver, 5_000);
      expect(await statusOf(BILLING)).not.toBe("200");
    }
  }, 240_000);
});
