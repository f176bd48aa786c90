// Thousands of clients stop reading, through two real agents. The large tier sets STALLED_READERS.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const READERS = Number(process.env["STALLED_READERS"] ?? 2_000);
const MEMBERS = ["a", "b"] as const;
const LIMIT_MS = 400_000;
/** All namespaces share the machine's TCP memory, which the programs alone would exhaust. */
const SMALL_BUFFERS = ["net.ipv4.tcp_rmem=4096 32768 262144", "net.ipv4.tcp_wmem=4096 16384 65536"];

timed(await canRun("stalled readers"), `${READERS} stalled readers`, () => {
  let mesh: Mesh;
  let readers: ChildProcess;
  const growthMb = { a: 0, b: 0 };

  async function measureUntilStalled(before: typeof growthMb): Promise<void> {
    for (let sent = 0, previous = -1; sent === 0 || sent !== previous; ) {
      await sleep(2_000);
      previous = sent;
      sent = await mesh.metric("b", "istio_tcp_sent_bytes_total");
      for (const host of MEMBERS)
        growthMb[host] = Math.max(
          growthMb[host],
          Math.round((mesh.rssOf(host) - before[host]) / 1e6),
        );
    }
  }

  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgs: ["--access-log", "errors"],
      prepare: async (hosts) => {
        for (const host of MEMBERS)
          await hosts.run(host, ["sysctl", "-qw", ...SMALL_BUFFERS], { uid: 0 });
      },
    });
    const { hosts } = mesh;
    const program = await hosts.nodeProgram(
      new URL("./stalled-readers.ts", import.meta.url).pathname,
    );
    hosts.spawn("b", ["node", program, "serve", `${PEERS.chat}`], { uid: UID.chat, log: "feed" });
    await mesh.apply(peerWorkload("feed", UID.chat, 7000, PEERS.chat, "TCP"));
    const before = { a: mesh.rssOf("a"), b: mesh.rssOf("b") };
    const command = [
      "node",
      program,
      "stall",
      (await mesh.vipOf("feed")).vip4,
      "7000",
      `${READERS}`,
    ];
    readers = hosts.spawn("a", command, { uid: UID.client, log: "readers" });
    await eventually("the readers connect", () => mesh.log("readers") !== "", LIMIT_MS);
    expect(mesh.log("readers")).toBe("stalled\n");
    await measureUntilStalled(before);
  }, LIMIT_MS);
  afterAll(() => mesh?.down(), LIMIT_MS);

  test("grow each agent by at most 256 MB", () => {
    console.log("growth in MB:", growthMb);
    expect(Math.max(growthMb.a, growthMb.b)).toBeLessThanOrEqual(256);
  });

  test(
    "leave room for transfers of the same service and of another",
    async () => {
      const script = "exec 3<>/dev/tcp/feed/7000; echo >&3; head -c 20000000 <&3 | wc -c";
      const same = await mesh.hosts.run("a", ["bash", "-c", script], { uid: UID.client }, LIMIT_MS);
      const other = await mesh.curl("-o", "/dev/null", "http://web/size/20000000");
      expect([same.stdout, other.code]).toEqual(["20000000\n", "200"]);
    },
    LIMIT_MS,
  );

  test(
    "survive an upgrade of each agent, with every byte",
    async () => {
      for (const host of MEMBERS) {
        const resumed = () => mesh.metric(host, "ironmesh_connections_resumed_total");
        expect(await mesh.upgrade(host)).toMatchObject({ code: 0, stderr: "" });
        await eventually("all have moved", async () => (await resumed()) >= READERS, 120_000);
      }
      readers.kill("SIGUSR2");
      await once(readers, "exit");
      expect(mesh.log("readers")).toBe(`stalled\n{"intact":${READERS}}\n`);
    },
    LIMIT_MS,
  );
});
