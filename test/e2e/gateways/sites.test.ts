// Tests hosts in two networks, separated by a firewall that allows only the gateways' port.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { hostLabel, writeServerName } from "#agent/api/session/mesh-wire.ts";
import { isRunning } from "#agent/io/host-files.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { PUBLIC, SITE_ADDRESS, Sites } from "#test/e2e/support/sites.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("sites");

const gateway = (host: "g1" | "g2"): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: ${host}
  labels: { istio: eastwestgateway, topology.istio.io/network: site-b }
spec:
  hosts: [${host}]
  serviceAccount: east
  process: { agent: true }
  publicAddress: ${PUBLIC[host]}
---`;
const RESOURCES = `${gateway("g1")}${gateway("g2")}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: cross-network-gateway }
spec:
  selector: { istio: eastwestgateway }
  servers:
    - port: { number: 15443, name: tls, protocol: TLS }
      tls: { mode: AUTO_PASSTHROUGH }
      hosts: ["*.local"]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client, labels: { topology.istio.io/network: site-a } }
spec: { hosts: [a], serviceAccount: client, process: { uid: ${UID.client} } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app, labels: { app: app, topology.istio.io/network: site-b } }
spec:
  hosts: [b1, b2]
  serviceAccount: app
  process: { uid: ${UID.backend} }
  services:
    - name: web
      ports:
        - { port: 80, targetPort: ${BACKEND.http}, protocol: HTTP }
        - { port: 9000, targetPort: ${BACKEND.echo}, protocol: TCP }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: app }
spec:
  selector: { matchLabels: { app: app } }
  rules: [{ from: [{ source: { principals: ["*/ns/default/sa/client"] } }] }]
`;
const APP = `const name = process.argv[1];
require("node:http").createServer((q, r) => r.end(name)).listen(${BACKEND.http});
require("node:net").createServer((s) => { s.on("error", () => {}); s.write(name + " "); s.pipe(s); }).listen(${BACKEND.echo});`;

let sites: Sites;

beforeAll(async () => {
  if (!can) return;
  const accounts = { a: "client", g1: "east", g2: "east", b1: "app", b2: "app" };
  sites = await Sites.up(RESOURCES, accounts);
  for (const host of ["b1", "b2"] as const)
    sites.spawn(host, ["node", "-e", APP, host], { uid: UID.backend, log: `app-${host}` });
  await eventually("the app responds", async () => (await sendRequests(1))[0]?.status === "200");
});
afterAll(() => sites?.down());

interface Reply {
  readonly by: string;
  readonly status: string;
  readonly seconds: number;
}

/** Sends `count` requests, each on its own connection, `pause` seconds apart. */
async function sendRequests(count: number, pause = 0): Promise<Reply[]> {
  const curl = `curl -s -m 5 -w ' %{http_code} %{time_total}\\n' http://web/ || true`;
  const script = `for i in $(seq ${count}); do ${curl}; sleep ${pause}; done`;
  const { stdout } = await sites.run("a", ["sh", "-c", script], { uid: UID.client }, 110_000);
  return stdout
    .trim()
    .split("\n")
    .map((line) => {
      const [seconds = "", status = "", by = ""] = line.trim().split(" ").reverse();
      return { by, status, seconds: Number(seconds) };
    });
}

describe("a host in another network", () => {
  test.skipIf(!can)("is reachable only through a gateway, and its policies apply", async () => {
    const replies = await sendRequests(30);
    expect(replies.map(({ status }) => status)).toEqual(replies.map(() => "200"));
    expect(new Set(replies.map(({ by }) => by))).toEqual(new Set(["b1", "b2"]));
    const direct = ["curl", "-s", "-m", "1", `http://${SITE_ADDRESS.b1}:${BACKEND.http}/`];
    expect((await sites.run("a", direct, { uid: UID.client })).code).not.toBe(0);
    // A program of no workload has the host's identity, which the policy does not name.
    const other = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "http://web/"];
    expect((await sites.run("a", other, { uid: UID.unmanaged })).stdout).toBe("403");
    expect(await sites.endpointsAt("a")).toContain(
      `by gateway ${PUBLIC.g1}:15443 or ${PUBLIC.g2}:15443`,
    );
    expect(await sites.membersAt("a")).not.toContain("b1");
    const explanation = await sites.meshctl(
      "explain",
      "--from",
      "client",
      "--to",
      "web",
      "--port",
      "80",
    );
    expect(explanation).toContain(
      `by its gateway ${PUBLIC.g1} port 15443 or ${PUBLIC.g2} port 15443`,
    );
  });

  test.skipIf(!can)("also receives TCP connections through a gateway", async () => {
    const program = `const s = require("node:net").connect(9000, "web", () => s.end("said"));
      let all = ""; s.on("data", (d) => { all += d; }); s.on("close", () => console.log(all));`;
    const { stdout } = await sites.run("a", ["node", "-e", program], { uid: UID.client });
    expect(stdout).toMatch(/^b[12] said\n$/);
  });

  test.skipIf(!can)("is the only target that a forged server name can reach", async () => {
    const target = { service: "web", workload: "app", namespace: "default", port: BACKEND.http };
    const hello = async (name: string): Promise<string> => {
      const way = ["-connect", `${PUBLIC.g1}:15443`, "-servername", name, "-alpn", "h2"];
      const command = ["openssl", "s_client", ...way];
      const ran = await sites.run("a", command, { uid: UID.unmanaged, input: "x" });
      return `${ran.stdout}${ran.stderr}`;
    };
    const host = hostLabel("b1");
    // A client that knows the server name reaches the app's agent, which requires a mesh
    // certificate.
    expect(await hello(writeServerName({ ...target, host }))).toContain("Server certificate");
    for (const name of [
      writeServerName(target),
      writeServerName({ ...target, host: "a" }),
      writeServerName({ ...target, host, port: 22 }),
      writeServerName({ ...target, host, service: "other" }),
      "b1",
      SITE_ADDRESS.b1,
    ])
      expect([name, await hello(name)]).toEqual([
        name,
        expect.stringContaining("no peer certificate available"),
      ]);
  });

  test.skipIf(!can)("is reached through another gateway when one gateway fails", async () => {
    const pending = sendRequests(60, 0.1);
    await sites.cable("g1", "out");
    const replies = await pending;
    expect(replies.filter(({ status }) => status !== "200")).toHaveLength(0);
    await sites.cable("g1", "in");
  });

  test.skipIf(!can)(
    "gets no requests during an outage, which its open connections survive",
    async () => {
      const back = `${sites.directory}/back`;
      const program = `for (let i = 0; i < 8; i++) {
        const s = require("node:net").connect(9000, "web");
        let heard = "";
        s.on("error", () => {}).on("data", (d) => { heard += d; });
        s.once("data", () => console.log("open"));
        s.on("close", () => console.log(heard.replace(/\\s/g, " ")));
        setInterval(() => s.writable && require("node:fs").existsSync("${back}") && s.end("echoed"), 200).unref();
      }`;
      sites.spawn("a", ["node", "-e", program], { uid: UID.client, log: "outage" });
      await eventually("the connections open", () => sites.log("outage") === "open\n".repeat(8));
      const pending = sendRequests(100, 0.1);
      await sites.cable("b1", "out");
      const replies = await pending;
      expect(replies.filter(({ status }) => status !== "200")).toHaveLength(0);
      await eventually("no request waits for the failed host", async () =>
        (await sendRequests(20)).every(({ seconds }) => seconds < 0.3),
      );
      await sites.cable("b1", "in");
      await eventually(
        "b1 responds again",
        async () => (await sendRequests(5)).some(({ by }) => by === "b1"),
        30_000,
      );
      writeFileSync(back, "");
      const ends = (): string[] => sites.log("outage").trim().split("\n").slice(8);
      await eventually("the connections end", () => ends().length === 8);
      expect([...new Set(ends())].sort()).toEqual(["b1 echoed", "b2 echoed"]);
    },
  );
});

test.skipIf(!can)(
  "cross-network connections survive upgrades of the client's agent, the gateways and the app's agent",
  async () => {
    const stop = `${sites.directory}/stop`;
    const program = `const fs = require("node:fs");
    for (let i = 0; i < 8; i++) {
      const s = require("node:net").connect(9000, "web");
      let [sent, heard] = ["", ""];
      const timer = setInterval(() => {
        if (fs.existsSync("${stop}")) { clearInterval(timer); s.end(); }
        else { const text = sent.length + ";"; sent += text; s.write(text); }
      }, 200);
      s.once("data", () => console.log("open")).on("data", (d) => { heard += d; });
      s.on("error", (error) => console.log(error.message));
      s.on("close", () => console.log(heard.slice(3) === sent ? "whole" : "broken"));
    }`;
    sites.spawn("a", ["node", "-e", program], { uid: UID.client, log: "held" });
    const lines = (): string[] => sites.log("held").trim().split("\n");
    await eventually("the connections are open", () => lines().length === 8);
    sites.delayAgents();
    for (const hosts of [["g1", "g2"], ["a"], ["b1"], ["b2"]] as const) {
      const old = await Promise.all(hosts.map((host) => sites.upgrade(host)));
      await eventually("the old processes exit", () => !old.some(isRunning), 20_000);
    }
    writeFileSync(stop, "");
    await eventually("the connections end", () => lines().length >= 16);
    expect(lines().slice(8)).toEqual(Array(8).fill("whole"));
  },
);
