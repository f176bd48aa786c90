// Redis and HTTP through two real agents, over a link with delay and packet loss. Loss may slow a
// call, but must never fail one or reset a connection.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { impairLink } from "#test/support/hosts/impaired-link.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const can = await canRun("lossy link");

const LIMIT_MS = 170_000;
/** Spans many gossip probes, some of which the link drops. */
const IDLE_SECONDS = 25;
/** A retry would hide a failed request. */
const NO_RETRIES = `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec:
  hosts: [web]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }], retries: { attempts: 0 } }]
`;

let mesh: Mesh;
let env: PeerPrograms["env"];

/** Runs a script as the client on host a, and returns its output. It must print no error. */
async function sh(script: string): Promise<string> {
  const command = ["bash", "-e", "-o", "pipefail", "-c", script];
  const as = { uid: UID.client, env };
  const { code, stdout, stderr } = await mesh.hosts.run("a", command, as, LIMIT_MS);
  expect({ script, code, stderr }).toEqual({ script, code: 0, stderr: "" });
  return stdout.trim();
}

async function packetsOf(host: "a" | "b", direction: "rx" | "tx"): Promise<number> {
  const command = ["cat", `/sys/class/net/wan0/statistics/${direction}_packets`];
  return Number((await mesh.hosts.run(host, command, { uid: 0 })).stdout);
}

async function start(impairment: Parameters<typeof impairLink>[2]): Promise<void> {
  mesh = await Mesh.up({
    prepare: async (hosts) => {
      const endOf = (host: "a" | "b") => ({
        namespace: hosts.namespaceOf(host),
        address: ADDRESS[host],
      });
      await impairLink(hosts.directory, [endOf("a"), endOf("b")], impairment);
    },
  });
  ({ env } = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|redis|nghttp2)/));
  const redis = ["redis-server", "--protected-mode", "no", "--save", ""];
  mesh.hosts.spawn("b", redis, { uid: UID.redis, env, log: "redis" });
  await eventually("Redis listens", () => mesh.log("redis").includes("Ready to accept"));
  await mesh.apply(peerWorkload("redis", UID.redis, 6379, PEERS.redis, "TCP") + NO_RETRIES);
}

timed(can, "a link with a round trip of 3 s", () => {
  beforeAll(() => start({ roundTripMs: 3_000, lossPercent: 0 }), LIMIT_MS);
  afterAll(() => mesh?.down());

  test(
    "first connections open",
    async () => {
      const calls = ["timeout 90 redis-cli -h redis ping", "curl -sSf -m 90 http://web/slow/1"];
      expect(await Promise.all(calls.map(sh))).toEqual(["PONG", "slow"]);
    },
    LIMIT_MS,
  );
});

timed(can, "a link with a round trip of 40 ms and 3 % loss", () => {
  beforeAll(() => start({ roundTripMs: 40, lossPercent: 3 }), LIMIT_MS);
  afterAll(() => mesh?.down());

  test(
    "busy and new connections complete each call once, beside intact bulk transfers",
    async () => {
      const [, , requests, sent, ...received] = await Promise.all([
        sh("redis-benchmark -h redis -q -c 20 -n 2000 incr persistent"),
        sh("redis-benchmark -h redis -q -c 8 -n 200 -k 0 incr new 2>&1"),
        sh("h2load --h1 -c 20 -n 2000 http://web/size/1000"),
        sh("seq 500000 | sha256sum"),
        sh("seq 500000 | curl -sSf --data-binary @- http://web/mirror | sha256sum"),
        sh(`seq 500000 | redis-cli -h redis -x set large >/dev/null
        redis-cli -h redis get large | head -c -1 | sha256sum`),
      ]);
      expect(await sh("redis-cli -h redis mget persistent new")).toBe("2000\n200");
      expect(requests).toContain("2000 succeeded, 0 failed, 0 errored");
      expect(received).toEqual([sent, sent]);
      // The traffic used the link, and the link dropped some of it.
      const transmitted = await packetsOf("a", "tx");
      expect(transmitted).toBeGreaterThan(700);
      expect(await packetsOf("b", "rx")).toBeLessThan(transmitted * 0.99);
    },
    LIMIT_MS,
  );

  test(
    "idle connections and waiting calls stay open",
    async () => {
      // Plain sockets, because redis-cli and curl would reconnect.
      const twice = (target: string, request: string, lastLine: string): Promise<string> =>
        sh(`exec 3<>/dev/tcp/${target}
        call() { printf '${request}' >&3; sed -un '1p; /${lastLine}/q' <&3 | tr -d '\\r'; }
        call; sleep ${IDLE_SECONDS}; call`);
      const outputs = await Promise.all([
        twice("redis/6379", "PING\\r\\n", "PONG"),
        twice("web/80", "HEAD /size/1 HTTP/1.1\\r\\nhost: web\\r\\n\\r\\n", "^.$"),
        sh(`redis-cli -h redis --no-raw blpop absent ${IDLE_SECONDS}`),
        sh(`curl -sSf http://web/slow/${IDLE_SECONDS * 1_000}`),
      ]);
      expect(outputs).toEqual([
        "+PONG\n+PONG",
        "HTTP/1.1 200 OK\nHTTP/1.1 200 OK",
        "(nil)",
        "slow",
      ]);
    },
    LIMIT_MS,
  );
});
