// Tests third-party HTTP programs through two real agents: @grpc/grpc-js with streams of 100 MB,
// `ws`, curl, h2load, and Chromium's WebSocket.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, chownSync, mkdirSync, writeFileSync } from "node:fs";
import type { CallJob, CallOutcome } from "#test/e2e/programs/grpc-peer.ts";
import type { ChatOutcome } from "#test/e2e/programs/ws-peer.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { launchBrowser } from "#test/support/telemetry/browser.ts";

const can = await canRun("peers of HTTP");

const WORKLOADS =
  peerWorkload("calls", UID.grpc, 80, PEERS.grpc, "GRPC") +
  peerWorkload("chat", UID.chat, 80, PEERS.chat, "HTTP");

let mesh: Mesh;
let programs: PeerPrograms;

async function serve(source: string, uid: number, port: number, log: string): Promise<void> {
  const program = await mesh.hosts.nodeProgram(new URL(source, import.meta.url).pathname);
  mesh.hosts.spawn("b", ["node", program, "serve", `${port}`], { uid, log });
  await eventually(`${log} serves`, () => mesh.log(log).includes("serving"), 30_000);
}

if (can)
  beforeAll(async () => {
    // One data thread each, because the memory use of four would depend on which threads have
    // served traffic.
    mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
    programs = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|nghttp2)/);
    await serve("../programs/grpc-peer.ts", UID.grpc, PEERS.grpc, "grpc");
    await serve("../programs/ws-peer.ts", UID.chat, PEERS.chat, "chat");
    await mesh.apply(WORKLOADS);
  });
afterAll(() => mesh?.down());

async function asClient(...command: string[]): Promise<string> {
  const as = { uid: UID.client, env: programs.env };
  const { code, stdout, stderr } = await mesh.hosts.run("a", command, as, 170_000);
  if (code !== 0) throw new Error(`${command.join(" ")} ended with ${code}: ${stderr}${stdout}`);
  return stdout;
}

timed(can, "@grpc/grpc-js", () => {
  const call = async (verb: string, job: Partial<CallJob> = {}): Promise<CallOutcome> => {
    const program = await mesh.hosts.nodeProgram(
      new URL("../programs/grpc-peer.ts", import.meta.url).pathname,
    );
    return JSON.parse(await asClient("node", program, verb, "calls:80", JSON.stringify(job)));
  };
  const HUNDRED_MB = { count: 100_000, bytes: 1_000 };
  /**
   * How far an agent's peak RSS may exceed that of the first streams. No stream data is retained,
   * but garbage collection timing varies.
   */
  const GROWTH_BYTES_MAX = 24_000_000;

  /** Each agent's peak RSS during `work`. */
  async function peakDuring(work: () => Promise<void>): Promise<Record<Member, number>> {
    const peak = { a: 0, b: 0 };
    const timer = setInterval(() => {
      for (const host of ["a", "b"] as const) peak[host] = Math.max(peak[host], mesh.rssOf(host));
    }, 20);
    await work();
    clearInterval(timer);
    return peak;
  }

  const messages = (): Promise<number[]> =>
    Promise.all(
      (["a", "b"] as const).flatMap((host) =>
        ["istio_request_messages_total", "istio_response_messages_total"].map((name) =>
          mesh.metric(host, name, 'destination_service_name="calls"', 'request_protocol="grpc"'),
        ),
      ),
    );
  /** The request and response messages counted during `work`, first at a and then at b. */
  async function countedDuring(work: () => Promise<void>): Promise<number[]> {
    const before = await messages();
    await work();
    return (await messages()).map((count, i) => count - (before[i] ?? 0));
  }

  test("100 MB streams pass in both directions and to a slow reader, with stable memory and every message counted", async () => {
    const { count, bytes } = HUNDRED_MB;
    const all = { count, bytes: count * bytes };
    const first = { a: 0, b: 0 };
    for (const [verb, outcome, counted, isFirst] of [
      ["down", all, [1, count], true],
      ["up", { text: `${all.count} ${all.bytes}` }, [count, 1], true],
      ["slow", all, [1, count], false],
      ["down", all, [1, count], false],
      ["up", { text: `${all.count} ${all.bytes}` }, [count, 1], false],
    ] as const) {
      let peak = { a: 0, b: 0 };
      const passed = await countedDuring(async () => {
        peak = await peakDuring(async () => {
          expect(await call(verb, HUNDRED_MB)).toEqual({ ...outcome, ms: expect.any(Number) });
        });
      });
      console.log(`gRPC, 100 MB ${verb}: peaks of ${peak.a >> 20} and ${peak.b >> 20} MiB`);
      expect([verb, passed]).toEqual([verb, [...counted, ...counted]]);
      for (const host of ["a", "b"] as const) {
        if (isFirst) first[host] = Math.max(first[host], peak[host]);
        else
          expect([verb, host, peak[host] - first[host] <= GROWTH_BYTES_MAX]).toEqual([
            verb,
            host,
            true,
          ]);
      }
    }
  });

  test("a bidirectional stream completes 500 round trips", async () => {
    expect(await call("both", { count: 500, bytes: 100 })).toMatchObject({ count: 500 });
  });

  test("a cancel gives CANCELLED, an expired deadline gives DEADLINE_EXCEEDED, and the server notices both", async () => {
    const gone = async (): Promise<number> => Number.parseInt((await call("gone")).text ?? "", 10);
    const before = await gone();
    expect(await call("cancel", { count: 3, bytes: 10 })).toMatchObject({ code: 1, count: 3 });
    const late = await call("deadline");
    expect(late.code).toBe(4);
    expect(late.ms).toBeGreaterThanOrEqual(450);
    await eventually(
      "the server sees both cancellations",
      async () => (await gone()) === before + 2,
      30_000,
    );
  });
});

timed(can, "ws over Upgrade", () => {
  for (const host of ["chat", "chat-unsaid"])
    test(`fragmented messages, pings and the close reason pass, with and without compression: ${host}`, async () => {
      const program = await mesh.hosts.nodeProgram(
        new URL("../programs/ws-peer.ts", import.meta.url).pathname,
      );
      const all: ChatOutcome[] = JSON.parse(
        await asClient("node", program, "call", `ws://${host}/chat`),
      );
      const wanted = { protocol: "chat", same: 14, pongs: 14, code: 4_001, reason: "as you wish" };
      expect(all).toEqual(
        all.map((_, i) => ({ ...wanted, extensions: i % 2 === 0 ? "permessage-deflate" : "" })),
      );
      expect(all).toHaveLength(20);
    });
});

timed(can, "curl and h2load", () => {
  const curl = (...args: string[]): Promise<string> =>
    asClient(
      "curl",
      "-sS",
      "-m",
      "60",
      "-o",
      "/dev/null",
      "-w",
      "%{http_version} %{http_code} %{size_download}",
      ...args,
    );

  test("curl downloads 50 MB over HTTP/2 with prior knowledge", async () => {
    expect(await curl("--http2-prior-knowledge", "http://web/size/50000000")).toBe(
      "2 200 50000000",
    );
  });

  test("curl's h2c Upgrade is stripped, and the response is HTTP/1.1", async () => {
    expect(await curl("--http2", "http://web/size/1000")).toBe("1.1 200 1000");
    const { body } = await mesh.curl("--http2", "http://web/seen");
    const seen = JSON.parse(body);
    expect([seen.url, seen.upgrade, seen["http2-settings"]]).toEqual([
      "/seen",
      undefined,
      undefined,
    ]);
  });

  test("h2load completes 4,000 requests on 8 connections with 50 streams each", async () => {
    const output = await asClient(
      "h2load",
      "-n",
      "4000",
      "-c",
      "8",
      "-m",
      "50", // keeps the total number of streams below Node's listen backlog
      "http://web/size/100",
    );
    expect(output).toContain(
      "4000 total, 4000 started, 4000 done, 4000 succeeded, 0 failed, 0 errored, 0 timeout",
    );
  });
});

timed(can, "Chromium", () => {
  test("loads a page and uses a WebSocket through its host's agent", async () => {
    const directory = `${mesh.hosts.directory}/chromium`;
    mkdirSync(directory);
    chownSync(directory, UID.client, UID.client);
    const executable = `${mesh.hosts.directory}/chromium.sh`;
    const user = `setpriv --reuid ${UID.client} --regid ${UID.client} --clear-groups`;
    writeFileSync(
      executable,
      `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("a")} ${user} -- /usr/bin/chromium "$@"\n`,
    );
    chmodSync(executable, 0o755);
    const browser = await launchBrowser(directory, { executable, env: { HOME: directory } });
    try {
      await browser.page.goto("http://chat.default.mesh/");
      expect(await browser.page.title()).toBe("chat");
      const output = await browser.page.evaluate(`new Promise((resolve) => {
        const socket = new WebSocket("ws://" + location.host + "/", "chat");
        const large = "x".repeat(3000000);
        const told = { protocol: "", extensions: "", texts: 0 };
        socket.onopen = () => {
          told.protocol = socket.protocol;
          told.extensions = socket.extensions;
          for (let i = 0; i < 100; i++) socket.send("n" + i);
          socket.send(large);
        };
        socket.onmessage = ({ data }) => {
          if (data === "n" + told.texts) told.texts++;
          if (data === large) socket.send("bye");
        };
        socket.onclose = ({ code, reason, wasClean }) => resolve({ ...told, code, reason, wasClean });
      })`);
      expect(output).toEqual({
        protocol: "chat",
        extensions: "permessage-deflate",
        texts: 100,
        code: 4_001,
        reason: "as you wish",
        wasClean: true,
      });
      expect(browser.errors.filter((text) => !text.includes("favicon"))).toEqual([]);
    } finally {
      await browser.close();
    }
    const record = await mesh.accessOf("b", "/");
    expect(record.downstream_peer_identity).toBe("spiffe://mesh.local/ns/default/sa/client");
  });
});
