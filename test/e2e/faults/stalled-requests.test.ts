// Readers of HTTP bodies stall, through two real agents. STALLED_READERS, a multiple of 250, sets their
// number and runs every case.
import { afterEach, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const READERS = Number(process.env["STALLED_READERS"] ?? 1_500);
const MEMBERS = ["a", "b"] as const;
const LIMIT_MS = 600_000;
/** All namespaces share the machine's TCP memory, which the programs alone would exhaust. */
const SMALL_BUFFERS = ["net.ipv4.tcp_rmem=4096 32768 262144", "net.ipv4.tcp_wmem=4096 16384 65536"];
const CASES = [
  ["HTTP2", "GET", 100],
  ["HTTP", "PUT", 1],
  ["HTTP", "GET", 1],
  ["HTTP2", "PUT", 1],
] as const;

timed(await canRun("stalled requests"), `${READERS} stalled requests`, () => {
  let mesh: Mesh;
  afterEach(() => mesh?.down(), LIMIT_MS);

  /** Returns the peak growth of each agent in MB, once the sender makes no more progress. */
  async function growthUntilStalled(senderLog: string): Promise<number[]> {
    const before = MEMBERS.map((host) => mesh.rssOf(host));
    let peaks = before;
    const hasStalled = (): boolean => {
      peaks = MEMBERS.map((host, at) => Math.max(mesh.rssOf(host), peaks[at] ?? 0));
      const log = mesh.log("requests");
      return (
        log.includes("Error") ||
        (log.includes("open\n") && mesh.log(senderLog).endsWith("sent 0\nsent 0\n"))
      );
    };
    await eventually("all requests stall", hasStalled, LIMIT_MS);
    expect(mesh.log("requests")).not.toContain("Error");
    return peaks.map((bytes, at) => Math.round((bytes - (before[at] ?? 0)) / 1e6));
  }

  for (const [protocol, method, streams] of CASES.slice(
    0,
    "STALLED_READERS" in process.env ? undefined : 2,
  ))
    test(
      `${protocol} ${method}, ${streams} per connection, fit 256 MB, block no other and lose no byte`,
      async () => {
        mesh = await Mesh.up({
          agentArgs: ["--access-log", "errors"],
          prepare: async (hosts) => {
            // A few HTTP/2 connections need no limit, and keep their speed.
            for (const host of streams === 1 ? MEMBERS : [])
              await hosts.run(host, ["sysctl", "-qw", ...SMALL_BUFFERS], { uid: 0 });
          },
        });
        const { hosts } = mesh;
        const program = await hosts.nodeProgram(
          new URL("./stalled-requests.ts", import.meta.url).pathname,
        );
        const server = hosts.spawn("b", ["node", program, "serve", protocol, `${PEERS.chat}`], {
          uid: UID.chat,
          log: "feed",
        });
        await mesh.apply(peerWorkload("feed", UID.chat, 7000, PEERS.chat, protocol));
        await eventually("the server runs", () => mesh.log("feed") !== "", LIMIT_MS);
        const url = `http://${(await mesh.vipOf("feed")).vip4}:7000`;
        const command = ["node", program, method, protocol, url, `${READERS}`, `${streams}`];
        const client = hosts.spawn("a", command, { uid: UID.client, log: "requests" });
        const isDownload = method === "GET";
        const growthMb = await growthUntilStalled(isDownload ? "feed" : "requests");
        console.log(protocol, method, "growth in MB:", growthMb);

        const neighbour = await mesh.curl(
          "-m",
          "120",
          "-d",
          "x".repeat(100_000),
          `${url}/neighbour`,
        );
        expect([neighbour.code, neighbour.body.length]).toEqual(["200", 2_000_000]);

        (isDownload ? client : server).kill("SIGUSR2");
        const result = () =>
          /intact.*|.*Error.*/.exec(mesh.log(isDownload ? "requests" : "feed"))?.[0];
        await eventually("the bodies are read", () => result() !== undefined, LIMIT_MS);
        expect(result()).toBe(`intact ${READERS}`);
        expect(Math.max(...growthMb)).toBeLessThanOrEqual(256);
      },
      LIMIT_MS,
    );
});
