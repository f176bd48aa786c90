// Tests backups and restores with real servers and the real commands. The full tier adds Consul.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BACKUP_PATH } from "#agent/api/operator/restore.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import { RESTORE_CLOSE_CODE } from "#agent/api/session/restore.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { sendEvidence } from "#agent/control/session/restore-evidence.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { RevocationList } from "#agent/pki/revocation-list.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { TestConsul } from "#test/support/server/consul.ts";
import { readBackup } from "./backup-file.ts";

const trustDomain = "mesh.local";
const policy = (name: string, action = "DENY") =>
  `{ apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: { name: ${name}, namespace: default }, spec: { action: ${action}, rules: [{}] } }`;
const cluster = (name: string, namespaces: string) =>
  `{ apiVersion: ironmesh.dev/v1, kind: KubernetesCluster, metadata: { name: ${name}, namespace: istio-system }, spec: { trustedNamespaces: [${namespaces}], discovery: { cidrs: [10.244.0.0/16], namespaces: [shop] } } }`;
const rollout = (name: string) =>
  `{ apiVersion: ironmesh.dev/v1, kind: Rollout, metadata: { name: ${name} }, spec: { from: { host: app }, to: { host: next } } }`;
const WORKLOAD = `{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: app }, spec: { hosts: [old], serviceAccount: app, process: { user: app }, services: [{ name: app, ports: [{ port: 80, name: http }] }] } }`;

let root: string;
let consul: TestConsul | undefined;
let server: Registry;
let stateDir: string;
const at = (name: string): string => join(root, name);
const attempt = (line: string, stdin = "") =>
  meshctl(line.split(" "), { env: { IRONMESH_CONFIG: at("contexts") }, stdin });
async function cli(line: string, stdin = ""): Promise<string> {
  const { exitCode, out, err } = await attempt(line, stdin);
  if (exitCode !== 0) throw new Error(`${line}: ${err}`);
  return out;
}
const local = (line: string) => cli(`server ${line} --state-dir ${stateDir}`);
const reviewId = async () => /confirm ([0-9a-f]{12})/.exec(await local("review"))?.[1];
const restore = (name: string, file = "backup", key = "key") =>
  attempt(`server restore ${at(file)} --identity ${at(key)} --state-dir ${at(name)}`);

async function start(name: string): Promise<void> {
  stateDir = at(name);
  const listen = { address: "127.0.0.1", port: 0 };
  const store = consul && {
    consul,
    optionLines: ["registry consul", `consul-address ${consul.url}`],
  };
  server = await startRegistry(
    { stateDir, listen, advertise: ["127.0.0.1"], trustDomain, ...store },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
  await cli(
    `auth login ${server.url} --ca-sha256 ${server.caSha256} --token-file ${server.operatorTokenFile}`,
  );
}

let addresses = 0;
const tokenFor = (host: string) =>
  cli(
    `host token create --host ${host} --service-account default/app --service-account default/db --address 10.0.0.${++addresses}`,
  );

async function joinHost(host: string, text: string) {
  const token = parseJoinToken(/im1\.\S+/.exec(text)?.[0] ?? "");
  const { csrPem: csr, keyPem: key } = await createCsr(hostIdentity(trustDomain, host));
  const request = { secret: token.ok && token.value.secret, host, csr, wallMs: Date.now() };
  const { status, body } = await apiRequest<JoinResponse>(server, "POST", "/v1/join", request);
  return { status, cert: body.certificates?.join(""), key };
}

/** Fetches the version that the host then runs. */
async function connect(name: string, credentials: Credentials) {
  const agent = new TestAgent(server, credentials);
  await agent.opened();
  const list = new RevocationList();
  agent.socket.on("message", (data) => {
    for (const line of JSON.parse(String(data)).lines ?? []) list.add(line);
  });
  agent.hello(name, { revocations: [] });
  const { manifest, bodies } = await agent.manifest();
  agent.socket.close();
  return { credentials, bodies, list, receipt: manifest.receipt, unitHashes: manifest.units };
}
type Host = Awaited<ReturnType<typeof connect>>;

function report({ credentials: { cert, key }, bodies, list, ...version }: Host): Promise<void> {
  const unit = (hash: string) =>
    bodies.map((body) => ({ hash, body })).find(({ body }) => sha256Hex(body) === hash);
  return sendEvidence(server.url, {
    revocations: { list },
    applier: { ...version, unit },
    tls: () =>
      serverTls({ trustDomain, roots: server.trustBundle }, { certificates: [cert], keyPem: key }),
  });
}
const selfOf = ({ credentials: host }: Host) =>
  apiRequest<{ serviceAccounts: string[] }>(server, "GET", "/v1/self", undefined, { host });
const statusAs = async (operator: string) =>
  (await apiRequest(server, "GET", "/v1/status", undefined, { operator })).status;

describe.each(isFullTier ? ["SQLite", "Consul"] : ["SQLite"])("on %s", (kind) => {
  let [recipient, admin, fired, lateToken, groupToken] = ["", "", "", "", ""];
  let old: Host;
  let late: Host;
  let stolen: Host;
  /** Joins after the backup, and is removed again. */
  let brief: Host;

  beforeAll(async () => {
    root = mkdtempSync(join(tmpdir(), "ironmesh-backup-"));
    consul = kind === "Consul" ? await TestConsul.start() : undefined;
    await start("first");
    admin = readFileSync(server.operatorTokenFile, "utf8").trim();
    recipient = await cli(`server backup-key ${at("key")}`);
    fired = await cli("auth operator create fired --role admin");
    const first = await joinHost("old", await tokenFor("old"));
    stolen = await connect("stolen", await joinHost("stolen", await tokenFor("stolen")));
    lateToken = await tokenFor("late");
    groupToken = await cli("host token create --group web --names web-* --max-hosts 3 --ttl 1h");
    for (const one of [
      [WORKLOAD, ...["aborted", "advanced", "stopped"].map(rollout)].join("\n---\n"),
      policy("edited", "ALLOW"),
      policy("dropped", "ALLOW"),
    ])
      await cli("apply --now --yes -f -", one);
    await cli(
      "apply --now --yes -f -",
      `${cluster("gone", "evicted")}\n---\n${cluster("narrowed", "shop, evicted")}`,
    );
    const unreachable = { address: "https://127.0.0.1:1", token: "token" };
    await apiRequest(server, "PUT", "/v1/clusters/gone/credentials", unreachable, {
      operator: admin,
    });
    mkdirSync(at("first/ca/more"));
    writeFileSync(at("first/ca/more/file"), "any file");
    await local(`backup ${at("backup")} --recipient ${recipient}`);

    await cli("apply --now --yes -f -", rollout("recent"));
    for (const line of ["abort aborted", "abort recent", "promote advanced", "promote stopped"])
      await cli(`rollout ${line}`);
    await cli("auth operator revoke fired");
    for (const name of ["edited", "added"])
      await cli(`apply --now --yes -f - --applyset ${name}`, policy(name));
    await cli("cluster disconnect gone --yes");
    await cli("apply --now --yes -f -", cluster("narrowed", "shop"));
    await cli("host drain old --skip-check --no-wait");
    await cli("delete --now --yes authorizationpolicy dropped");
    late = await connect("late", await joinHost("late", lateToken));
    await cli("host grant remove old default/db");
    brief = await connect("brief", await joinHost("brief", await tokenFor("brief")));
    for (const name of ["stolen", "brief"]) await cli(`host remove ${name}`);
    await cli("host grant remove late default/db");
    old = await connect("old", first);
  });
  afterAll(async () => {
    await server?.close();
    await consul?.stop();
    rmSync(root, { recursive: true });
  });

  test("an admin's token gets no backup", async () => {
    expect((await apiRequest(server, "POST", BACKUP_PATH, {}, { operator: admin })).status).toBe(
      403,
    );
  });

  test("a backup among writes has one version in its rows and in its audit log", async () => {
    const writes = Array.from({ length: 12 }, (_, i) =>
      cli("apply --now --yes -f -", policy(`busy-${i}`)),
    );
    await Promise.race(writes);
    await Promise.all([local(`backup ${at("busy")} --recipient ${recipient}`), ...writes]);
    const { rows, audit } = (await readBackup(at("busy"), at("key"))).dump;
    const namesIn = (value: unknown) => new Set(JSON.stringify(value).match(/busy-\d+/g));
    expect(namesIn(rows).size).toBeGreaterThan(0);
    expect(namesIn(audit)).toEqual(namesIn(rows));
  });

  test("a truncated, edited or foreign file, a wrong key and a used directory change nothing", async () => {
    const bytes = readFileSync(at("backup"));
    for (const bad of [
      bytes.subarray(0, -1),
      bytes.map((byte, i) => (i === 900 ? ~byte : byte)),
      "text",
      "",
    ]) {
      writeFileSync(at("bad"), bad);
      expect((await restore("unused", "bad")).err).toContain("cannot be decrypted");
    }
    await cli(`server backup-key ${at("other")}`);
    expect((await restore("unused", "backup", "other")).err).toContain("cannot be decrypted");
    expect(existsSync(at("unused"))).toBe(false);
    expect((await restore("first")).err).toContain("is not empty");
  });

  if (kind === "Consul")
    test("a restore leaves a newer mesh in Consul unchanged", async () => {
      expect((await restore("beside")).out).toContain("Consul still holds the mesh");
      await cli("apply --now --yes -f -", policy("still-writable"));
      expect(await local("review")).toBe("no restore is pending");
    });

  test("a restored server has all data, and accepts no earlier credential, also after a restart", async () => {
    await server.close();
    await consul?.wipe();
    expect(await restore("second")).toMatchObject({ exitCode: 0 });
    await start("second");
    await server.close();
    await start("second");
    await local(`backup ${at("again")} --recipient ${recipient}`);
    const [before, after] = await Promise.all(
      ["backup", "again"].map(async (name) => {
        const { dump, files } = await readBackup(at(name), at("key"));
        const rows = dump.rows.filter(
          ([table]) => !["operators", "tokens", "secrets"].includes(table),
        );
        return {
          rows,
          files,
          undo: dump.undo,
          lines: dump.audit.flatMap(([, { lines }]) => lines),
        };
      }),
    );
    expect<unknown>(after).toEqual({
      ...before,
      lines: expect.arrayContaining(before?.lines ?? []),
    });
    expect([after?.undo.length, after?.files.has("ca/more/file")]).toEqual([4, true]);
    expect([await statusAs(admin), await statusAs(fired), (await selfOf(stolen)).status]).toEqual([
      401, 401, 503,
    ]);
    const agent = new TestAgent(server, old.credentials);
    expect((await eventually("the session ends", () => agent.closed)).code).toBe(
      RESTORE_CLOSE_CODE,
    );
    expect((await attempt("status")).err).toContain("meshctl server review");
  });

  test("the review lists no forged evidence", async () => {
    await report({ ...late, receipt: late.receipt?.replace("default/db", "default/forged") });
    const bodies = old.bodies.map((body) => body.replace("added", "forged"));
    await report({ ...old, bodies, unitHashes: bodies.map((body) => sha256Hex(body)) });
    const review = await local("review");
    expect(review).not.toContain("forged");
    expect(review).toMatch(/host late +has evidence under another mesh secret/);
    expect(review).toMatch(/host old +has not reported/);
  });

  test("the review lists the hosts' newer changes, and an earlier id confirms nothing", async () => {
    const earlier = await reviewId();
    for (const host of [stolen, brief, late, old]) await report(host);
    const review = await local("review");
    for (const line of [
      /added +exists only on hosts/,
      /edited +differs on hosts/,
      /dropped +missing on hosts/,
      /aborted +is rolled_back at 0 % on hosts/,
      /narrowed +differs on hosts/,
      /gone +missing on hosts.*meshctl cluster disconnect gone/,
      /source gone +is not in sync/,
      /host stolen +membership revoked/,
      /host late +joined after the backup/,
      /host old .*default\/db/,
      /host old .*has drained/,
    ])
      expect(review).toMatch(line);
    await expect(local(`confirm ${earlier}`)).rejects.toThrow("findings have changed");
    await cli("apply --now --yes -f -", await local("review --resources"));
    await cli("cluster disconnect gone --yes");
    expect(await local("review")).not.toMatch(/added|edited|narrowed|gone/);
  });

  test("a confirmation recovers hosts, grants and Rollouts, and only the named credentials", async () => {
    await cli("rollout abort stopped");
    await local(`confirm ${await reviewId()} --reinstate operator/admin`);
    const rollouts = await cli("rollout status");
    for (const name of ["aborted", "recent", "stopped"])
      expect(rollouts).toMatch(new RegExp(`${name} +rolled_back`));
    expect(rollouts).toMatch(/advanced +running +5 %/);
    expect([await statusAs(admin), await statusAs(fired)]).toEqual([200, 401]);
    expect((await selfOf(old)).body.serviceAccounts).toEqual(["default/app"]);
    expect((await selfOf(late)).body.serviceAccounts).toEqual(["default/app"]);
    for (const host of [stolen, brief]) expect((await selfOf(host)).status).toBe(401);
    const received = (await connect("old", old.credentials)).bodies.join();
    expect(received).toContain("added");
    expect(received).not.toContain("evicted");
    expect(await cli("host list")).toMatch(/^old .*whole host/m);
    expect((await joinHost("late", lateToken)).status).toBe(403);
    expect((await joinHost("web-1", groupToken)).status).toBe(403);
    await local(`confirm --reinstate ${/token\/\w+/.exec(await local("review"))}`);
    expect((await joinHost("web-1", groupToken)).status).toBe(200);
    expect(await cli("auth audit")).toContain("confirm the restore");
  });
});
