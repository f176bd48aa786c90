// Tests a host's additional addresses: IPv6 next to IPv4, and a second address on its interface.
// Traffic to them also goes through the mesh, never in plaintext. A host cannot claim an address
// that is not its own.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("a host's other addresses");
const SECOND = "10.79.1.22";
/** Every host with containers has this address, so it identifies none of them. */
const BRIDGE = "172.17.0.1";
/** On `lo` of host b. Every host has a route to it. */
const ROUTED = "10.88.0.1";
/** On `lo` of host b. As with LVS direct routing, only the balanced TCP service reaches b there. */
const BALANCED = "10.88.0.2";
/** On `lo` of hosts a and b. The server's route leads to b. */
const ANYCAST = "10.88.0.3";

let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    serverArgs: ["--advertise", ADDRESS6.c],
    prepare: async (hosts) => {
      const on = (host: "a" | "b" | "c", args: string) =>
        runOrThrow(["ip", "-n", hosts.namespaceOf(host), ...args.split(" ")]);
      await on("b", `addr add ${SECOND}/24 dev eth0`);
      for (const address of [BALANCED, ANYCAST, ROUTED])
        await on("b", `addr add ${address}/32 dev lo`);
      await on("a", `addr add ${ANYCAST}/32 dev lo`);
      await on("a", `route add 10.88.0.0/24 via ${ADDRESS.b}`);
      await on("c", `route add 10.88.0.0/24 via ${ADDRESS.b}`);
      await on("c", `route add blackhole ${BALANCED}`);
      await on("a", `rule add to ${BALANCED} ipproto udp blackhole`);
      for (const host of ["a", "b"] as const) {
        await on(host, "link add bridge0 type bridge");
        await on(host, `addr add ${BRIDGE}/16 dev bridge0`);
        await on(host, "link set bridge0 up");
      }
    },
  });
});
afterAll(() => mesh?.down());

const callerSeen = async (address: string): Promise<string> => {
  const { body } = await mesh.curl(`http://${address}:${BACKEND.http}/who`);
  const xfcc = JSON.parse(body)["x-forwarded-client-cert"] ?? "";
  return /URI=[^;]*\/sa\/(.*)$/.exec(xfcc)?.[1] ?? "nobody";
};

describe.skipIf(!can)("a host's other addresses", () => {
  test("are routed through the mesh once the host has connected to the server from them", async () => {
    expect(await callerSeen(ADDRESS.b)).toBe("client");
    for (const address of [`[${ADDRESS6.b}]`, SECOND, ROUTED])
      await eventually(
        `requests to ${address} have the client's identity`,
        async () => (await callerSeen(address)) === "client",
        20_000,
      );
  });

  test("each lead to their own listener, if the app has none on the first address", async () => {
    const program = `for (const address of ["${SECOND}", "${ROUTED}"])
      require("node:http").createServer((_, response) => response.end(address)).listen(7300, address);`;
    mesh.hosts.spawn("b", ["node", "-e", program], { uid: UID.chat, log: "sites" });
    const workload = peerWorkload("sites", UID.chat, 7300, 7300, "TCP");
    // A name leads to the first address, where the app does not listen. So its clients need a policy.
    await mesh.apply(`${workload.replace("sites }", "sites, labels: { app: sites } }")}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: sites }
spec: { selector: { matchLabels: { app: sites } }, rules: [{}] }`);
    const listenerAt = (host: string) =>
      mesh.curl(`http://${host}:7300/`).then(
        ({ body }) => body,
        () => "none",
      );
    await eventually(
      "the name reaches the app",
      async () => (await listenerAt("sites")) !== "none",
    );
    const hosts = [SECOND, ROUTED, `[${ADDRESS6.b}]`];
    expect(await Promise.all(hosts.map(listenerAt))).toEqual([SECOND, ROUTED, "none"]);
  });

  test("exclude a load balancer's address on lo, which keeps working", async () => {
    expect(await callerSeen(BALANCED)).toBe("nobody");
  });

  test("leave a call to an anycast address on the client's host, if that has it too", async () => {
    await expect(mesh.curl("-m", "2", `http://${ANYCAST}:${BACKEND.http}/`)).rejects.toThrow(
      "connect",
    );
  });

  test("exclude a container bridge's address, which stays local to the client's host", async () => {
    await expect(mesh.curl("-m", "2", `http://${BRIDGE}:${BACKEND.http}/`)).rejects.toThrow(
      "connect",
    );
  });
});
