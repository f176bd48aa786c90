// Tests open connections while a Workload's selector changes. Two programs hold HTTP/1.1, HTTP/2, TCP,
// a tunnel and a UDP flow. The tests run in order, and each starts with the previous one's selector.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, rmdirSync, writeFileSync } from "node:fs";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import type { Usage } from "#test/e2e/programs/pooling-client.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { DATAGRAMS, UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("changes of selectors");
const CGROUP = `imtest${process.pid}-selectors`;
const directory = `${cgroupRoot()}/${CGROUP}`;
const FEED = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: feed }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services: [{ name: feed, ports: [{ port: ${DATAGRAMS.echo}, protocol: UDP }] }]`;
const [CLIENT, HOST] = ["client", "host.a"];
const ALL = ["http1", "http2", "tcp", "tunnel", "udp"];
const WRONG = `uid: ${UID.outside}`;
let mesh: Mesh;
let app: () => Promise<Usage>;
let neighbour: () => Promise<Usage>;

const as = (account: string, closed: readonly string[] = []): Usage => ({
  accounts: [account, account],
  closed,
});
const use = () => Promise.all([app(), neighbour()]);

async function select(selector: string): Promise<void> {
  await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client, labels: { app: client } }
spec: { hosts: [a], serviceAccount: client, process: { ${selector} } }`);
  await mesh.curl("http://web/"); // a data thread has then read the main thread's messages
}

async function hold(program: string, uid: number, log: string, cgroup?: string) {
  const child = mesh.hosts.spawn("a", ["node", program, "udp"], { uid, log });
  const lines = () => mesh.log(log).split("\n").slice(0, -1);
  await eventually(`${log} starts`, () => lines().length > 0);
  if (cgroup !== undefined) writeFileSync(`${cgroup}/cgroup.procs`, `${child.pid}`);
  return async (): Promise<Usage> => {
    const before = lines().length;
    child.kill("SIGUSR2");
    await eventually(`${log} uses its connections`, () => lines().length > before, 60_000);
    return JSON.parse(lines()[before] ?? "");
  };
}

beforeAll(async () => {
  if (!can) return;
  mkdirSync(`${directory}/app`, { recursive: true });
  mesh = await Mesh.up({
    prepare: async (hosts) => {
      hosts.mountCgroups = "mount -t cgroup2 none /sys/fs/cgroup";
    },
  });
  const program = await mesh.hosts.nodeProgram(
    new URL("../programs/pooling-client.ts", import.meta.url).pathname,
  );
  mesh.hosts.spawn("b", ["node", program, "serve"], { uid: UID.datagrams, log: "feed" });
  await mesh.apply(FEED);
  await select(WRONG);
  app = await hold(program, UID.client, "app", `${directory}/app`);
  neighbour = await hold(program, UID.unmanaged, "neighbour");
  expect(await use()).toEqual([as(HOST, ALL), as(HOST, ALL)]);
});
afterAll(async () => {
  if (!can) return;
  await mesh?.down();
  for (const path of [`${directory}/app`, directory]) rmdirSync(path);
});

describe.skipIf(!can)("open connections", () => {
  test.each([
    ["a corrected uid", `uid: ${UID.client}`, as(CLIENT, ALL), as(HOST)],
    ["a cgroup with the same process", `cgroups: [${CGROUP}]`, as(CLIENT), as(HOST)],
    ["another program's uid", `uid: ${UID.unmanaged}`, as(HOST, ALL), as(CLIENT, ALL)],
    ["a corrected cgroup", `cgroups: [${CGROUP}]`, as(CLIENT, ALL), as(HOST, ALL)],
    ["a change to all processes", "others: true", as(CLIENT), as(CLIENT, ALL)],
    ["a change back to one uid", `uid: ${UID.client}`, as(CLIENT), as(HOST, ALL)],
    ["a wrong uid", WRONG, as(HOST, ALL), as(HOST)],
  ])("follow %s", async (_, selector, ofApp, ofNeighbour) => {
    await select(selector);
    expect(await use()).toEqual([ofApp, ofNeighbour]);
  });

  test("follow a change after an upgrade", async () => {
    expect((await mesh.upgrade("a")).code).toBe(0);
    for (const _ of [1, 2]) await use(); // HTTP and UDP move to the new process
    await select(`uid: ${UID.client}`);
    const [ofApp, ofNeighbour] = await use();
    expect(ofApp).toEqual(as(CLIENT, ALL));
    expect(ofNeighbour.closed).not.toContain("tcp");
  });

  test("lose their identity to another gid", async () => {
    await select(`gid: ${UID.outside}`);
    expect(await app()).toEqual(as(HOST, ALL));
  });

  test("are not reset by a new Workload, and HTTP takes its identity", async () => {
    await mesh.meshctl("delete", "workload", "client", "--now", "--yes");
    await mesh.apply(FEED.replace("name: feed }", "name: feed, labels: { a: b } }")); // waits for the hosts
    await select(`uid: ${UID.client}`);
    expect(await app()).toEqual({ accounts: [HOST, CLIENT], closed: ["http2"] });
    expect(await app()).toEqual(as(CLIENT, ["http1"]));
  });
});
