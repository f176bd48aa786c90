// Generates hosts and changes, applies each change with the CLI, and lets real clients judge: no client
// gains access unless a policy names it, or the change needed `--confirm weaker-security`.
// SEED chooses other hosts and changes, and ACCESS_ROUNDS runs more of them.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import fc from "fast-check";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import type { Kit } from "#test/support/hosts/remote-kit.ts";
import {
  APP_UID,
  changes,
  documentsOf,
  type GeneratedMesh,
  HOSTS,
  isNamed,
  meshes,
  PORTS,
  REQUESTS,
  STRANGER,
  serviceOf,
  sourcesOf,
} from "#test/support/policy/generated-mesh.ts";
import { own } from "#test/support/policy/reviewed-change.ts";

const SEED = Number(process.env["SEED"] ?? 9);
const ROUNDS = Number(process.env["ACCESS_ROUNDS"] ?? 3);
const STEPS = 6;
const OTHER_RISKS = "prune,no-effect,broken-calls,unpredicted,unverified";

type Member = (typeof HOSTS)[number];
/** No other host has a route to these addresses. */
const PRIVATE = { a: "172.30.1.1", b: "172.30.2.1" };
const APPS = HOSTS.flatMap((host) => PORTS.map((port) => ({ host, port })));
const CLIENTS = [
  { name: "default/ann", host: "a", uid: 62_451 },
  { name: "default/bob", host: "a", uid: 62_452 },
  { name: "a process", host: "a", uid: UID.unmanaged },
  { name: "default/ann", host: "b", uid: 62_451 },
  { name: "other/eve", host: "b", uid: 62_453 },
  { name: "a stranger", host: "c", uid: UID.outside },
] as const;
const CLIENT_WORKLOADS = [...Map.groupBy(CLIENTS, ({ name }) => name)].flatMap(([client, all]) => {
  const [namespace, name] = client.split("/");
  const spec = `hosts: [${all.map(({ host }) => host)}], serviceAccount: ${name}, process: {uid: ${all[0]?.uid}}`;
  return name ? own("Workload", `${name}, namespace: ${namespace}`, spec) : [];
});

const bareApp = fc.record({
  bind: fc.constantFrom("all", "all", "all", "loopback", "first", "private"),
  /** The clients that the firewall rejects. */
  closedTo: fc.constantFrom("", "all", "all", "members", "strangers"),
});
const rounds = fc.record({
  apps: fc.array(bareApp, { minLength: APPS.length, maxLength: APPS.length }),
  first: meshes,
  // Some changes alter no document.
  edits: fc.array(changes, { minLength: STEPS * 3, maxLength: STEPS * 3 }),
});
type Round = typeof rounds extends fc.Arbitrary<infer One> ? One : never;

const can = await canRun("generated hosts and changes");
let mesh: Mesh;
let clients: Remote[];
let servers: Record<Member, Remote>;

/** For Remote.run(). Replaces the host's apps. Each replies to any bytes with its name. */
async function serve(kit: Kit, apps: readonly { name: string; address: string; port: number }[]) {
  const state = kit as Kit & { apps?: ReturnType<Kit["createServer"]>[] };
  for (const server of state.apps ?? []) server.close();
  state.apps = [];
  for (const { name, address, port } of apps) {
    const response = `HTTP/1.1 200 OK\r\nx-app: ${name}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n`;
    const server = kit.createServer((one) =>
      one.on("error", () => {}).once("data", () => one.end(response)),
    );
    state.apps.push(server);
    await new Promise<void>((resolve) => server.listen(port, address, resolve));
  }
}

type Target = readonly [host: string, port: number, requests: readonly string[]];

/** For Remote.run(). Resolves to `REQUEST at APP` for each request that an app received. */
async function callAll(kit: Kit, targets: readonly Target[], bytes: typeof REQUESTS) {
  const reached: string[] = [];
  const callOne = async ([host, port, requests]: Target) => {
    for (const request of requests) {
      const send = bytes[request] ?? "";
      const options = { host, port, send, until: "\r\n\r\n", withinMs: 20_000 };
      const { text, how } = await kit.converse(options);
      // The firewalls reject, so a timeout is no denial. It could hide access, and later seem like a gain.
      if (how === "timeout") throw new Error(`${request} to ${host}:${port} got no response`);
      if (how === "refused") return;
      const [, app] = /x-app: (\S+)/.exec(text) ?? [];
      if (app !== undefined) reached.push(`${request} at ${app}`);
    }
  };
  await Promise.all(targets.map(callOne));
  return reached;
}

async function setUpHosts({ apps }: Round): Promise<void> {
  for (const host of HOSTS) {
    const here = APPS.map((app, i) => ({ ...app, ...apps[i] })).filter((app) => app.host === host);
    const addresses = {
      all: "::",
      loopback: "127.0.0.1",
      first: ADDRESS[host],
      private: PRIVATE[host],
    };
    const listeners = here.map(({ port, bind = "all" }) => ({
      name: `${host}:${port}`,
      address: addresses[bind],
      port,
    }));
    await servers[host].run(serve, listeners);
    const rules = here.flatMap(({ port, closedTo }) => {
      const not = closedTo === "members" ? "!=" : "";
      const sources = [`ip saddr ${not} ${ADDRESS.c}`, `ip6 saddr ${not} ${ADDRESS6.c}`];
      return (closedTo === "all" ? [""] : closedTo ? sources : []).map(
        (source) => `${source} tcp dport ${port} reject with tcp reset`,
      );
    });
    await asRoot(
      host,
      "nft",
      `table inet host; delete table inet host
      table inet host { chain input {
        type filter hook input priority 0
        iif lo accept; ct state established accept
        ${rules.join("\n")}
      }; }`,
    );
  }
}

async function asRoot(host: Member, ...command: readonly string[]): Promise<void> {
  const { code, stderr } = await mesh.hosts.run(host, command, { uid: 0 });
  if (code !== 0) throw new Error(`${command.join(" ")}: ${stderr}`);
}

/** The calls that reach an app at any address, or by its service's name. */
async function measureAccess(now: GeneratedMesh): Promise<Set<string>> {
  // Policies do not depend on the called address, so one request suffices at the further ones.
  const [all, one] = [Object.keys(REQUESTS), ["GET /a"]];
  const calls = CLIENTS.map(async ({ name, host }, i) => {
    const targets = APPS.flatMap(({ host: to, port }): Target[] => {
      const workload = now[to] ?? "";
      const hasName = host !== "c" && now[`${workload} ${port}`];
      const services = hasName ? [`${serviceOf(now, workload, port)}.default.mesh`] : [];
      const own = host === to ? ["127.0.0.1", PRIVATE[to]] : [];
      return [
        ...[ADDRESS[to], ...own].map((address) => [address, port, all] as const),
        ...[ADDRESS6[to], ...services].map((address) => [address, port, one] as const),
      ];
    });
    const reached = (await clients[i]?.run(callAll, targets, REQUESTS)) ?? [];
    return reached.map((call) => `${name} on ${host}: ${call}`);
  });
  return new Set((await Promise.all(calls)).flat());
}

/** Generated policies often hide a host's own limits, so the last version declares every port without any. */
function versionsOf({ first, edits }: Round): GeneratedMesh[] {
  const versions = [first];
  for (const edit of edits) {
    const before = versions.at(-1) ?? first;
    const now = { ...before, ...edit };
    if (`${documentsOf(now)}` !== `${documentsOf(before)}`) versions.push(now);
  }
  const ports = { [`w1 ${PORTS[0]}`]: "HTTP", [`w1 ${PORTS[1]}`]: "TCP" };
  const declared = { a: "w1", b: "w1", "w1 label": "a", "w1 address": "", ...ports };
  return [...versions.slice(0, STEPS - 1), declared];
}

/** Resolves when all agents run the change. True: it needed the confirmation. */
async function apply(next: GeneratedMesh): Promise<boolean> {
  const file = `${mesh.hosts.directory}/generated.yaml`;
  writeFileSync(file, [...CLIENT_WORKLOADS, ...documentsOf(next)].join("\n---\n"));
  const command = ["apply", "-f", file, "--applyset", "generated", "--prune", "--now", "--wait"];
  const { code, stderr } = await mesh.operate(...command, "--confirm", OTHER_RISKS);
  if (code === 0) return false;
  expect(stderr).toContain("add --confirm weaker-security");
  await mesh.meshctl(...command, "--confirm", `${OTHER_RISKS},weaker-security`);
  return true;
}

/** A rule that lists the client's namespace or address names it well enough to replace the host's limits. */
function isListed(call: string, now: GeneratedMesh): boolean {
  const lists = (source: string) =>
    source === "namespaces: [default]"
      ? call.startsWith("default/")
      : source.startsWith("ipBlocks") && (call.includes(" on c:") || !source.includes(STRANGER));
  return sourcesOf(now, "ALLOW").some(lists);
}

describe.skipIf(!can)("generated hosts and changes", () => {
  const counts = { unconfirmed: 0, confirmed: 0, closed: 0, gained: 0 };

  beforeAll(async () => {
    mesh = await Mesh.up({ agentArgs: ["--workers", "1", "--access-log", "off"] });
    await mesh.meshctl("delete", "-f", `${mesh.hosts.directory}/resources.yaml`, "--now", "--yes");
    for (const host of HOSTS) {
      const accounts = CLIENTS.filter((one) => one.host === host && one.name.includes("/"));
      const names = accounts.map(({ name }) => name);
      await mesh.meshctl("host", "grant", "add", host, "default/app", ...names);
      await asRoot(host, "ip", "address", "add", `${PRIVATE[host]}/32`, "dev", "eth0");
    }
    servers = { a: await mesh.remote("a", APP_UID), b: await mesh.remote("b", APP_UID) };
    clients = await Promise.all(CLIENTS.map(({ host, uid }) => mesh.remote(host, uid)));
  });
  afterAll(() => mesh?.down());

  test.each(
    fc
      .sample(rounds, { seed: SEED, numRuns: ROUNDS, unbiased: true })
      .map((one, i) => [i, one] as const),
  )(
    `no client gains access unnamed and unconfirmed, in round %d of seed ${SEED}`,
    async (_, round) => {
      await apply({});
      await setUpHosts(round);
      const bare = await measureAccess({});
      counts.closed += CLIENTS.length * APPS.length * Object.keys(REQUESTS).length - bare.size;
      const hosts = APPS.map((app, i) => ({ ...app, ...round.apps[i] }));
      let access = bare;
      for (const now of versionsOf(round)) {
        const wasConfirmed = await apply(now);
        const reached = await measureAccess(now);
        const hasAllow = sourcesOf(now, "ALLOW").length > 0;
        const isJustified = (call: string): boolean => {
          // Only an ALLOW policy opens a port that the host keeps closed.
          if (!bare.has(call) && !hasAllow) return false;
          if (access.has(call) || wasConfirmed || isNamed(call, now)) return true;
          return !bare.has(call) && isListed(call, now);
        };
        const story = JSON.stringify({ hosts, now: documentsOf(now) }, null, 1);
        expect(
          [...reached].filter((call) => !isJustified(call)),
          story,
        ).toEqual([]);
        counts[wasConfirmed ? "confirmed" : "unconfirmed"]++;
        counts.gained += reached.difference(access).size;
        access = reached;
      }
    },
  );

  test("the hosts closed some ports, some clients gained access, and many changes needed no confirmation", () => {
    console.log(`SEED=${SEED}: ${JSON.stringify(counts)}`);
    expect(counts.closed).toBeGreaterThan(0);
    expect(counts.gained).toBeGreaterThan(0);
    expect(counts.unconfirmed).toBeGreaterThan(counts.confirmed / 2);
  });
});
