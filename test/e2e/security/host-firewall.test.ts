// Declaring a port admits no new client: a member reaches it only if the host's firewall and the app's
// address would let it, or if an ALLOW policy admits it. An undeclared port shows the bare host.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { addContainer } from "#test/e2e/support/container.ts";
import {
  call,
  PORTS,
  setFirewall,
  startFirewalledApps,
} from "#test/e2e/support/firewalled-apps.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("the host's own firewall");
let mesh: Mesh;
let client: Remote;
let device: string;

const PUBLISHED = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: published }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { network: 172.17.0.0/16 }
  services: [{ name: published, ports: [{ port: 7200, protocol: HTTP }] }]`;

const isOk = (reply: string): boolean => reply.endsWith("ok");

/** For each address of b, whether the member reaches the port by TCP and by UDP. */
const reaches = (tcp: number, udp: number): Promise<boolean[]> =>
  Promise.all(
    [ADDRESS.b, ADDRESS6.b]
      .flatMap((to) => [client.run(call, to, tcp), client.run(call, to, udp, true)])
      .map(async (reply) => isOk(await reply)),
  );

async function expectLikeBareHost(firewall: string): Promise<boolean[]> {
  const results = () =>
    Promise.all([
      reaches(PORTS.undeclared, PORTS.undeclared),
      reaches(PORTS.http, PORTS.tcp),
      reaches(PORTS.tcp, PORTS.tcp),
    ]);
  let [bare, http, tcp] = await results();
  // The agent notices a change within a moment, and a starved machine can miss a deadline.
  for (let i = 0; i < 3 && `${bare} ${bare}` !== `${http} ${tcp}`; i++)
    [bare, http, tcp] = await results();
  expect({ firewall, http, tcp }).toEqual({ firewall, http: bare, tcp: bare });
  return bare;
}

function randomRules(seed: number): string {
  const random = new SeededRandom(seed);
  const pick = (list: readonly string[]) => list[(random.int32() >>> 8) % list.length];
  const matches = [
    `ip saddr ${ADDRESS.a}`,
    `ip saddr != ${ADDRESS.a}`,
    `ip6 saddr ${ADDRESS6.a}`,
    `ip daddr ${ADDRESS.b}`,
    `ip6 daddr ${ADDRESS6.b}`,
    `iifname "${device}"`,
    'iifname "wg0"',
    "meta l4proto udp",
    "tcp flags & (syn | ack) == syn ct state new",
    "fib daddr type local",
  ];
  const verdict = () => pick(["accept", "drop", "reject"]);
  return [1, 2, 3].map(() => `${pick(matches)} ${verdict()}; `).join("") + verdict();
}

/** The policy that `explain` suggests for a denial. */
async function suggestionFor(denial: string): Promise<string> {
  const [, id = ""] = /x-ironmesh-decision: (\S+)/.exec(denial) ?? [];
  const { stdout } = await mesh.explainThere("b", id, "-o", "json");
  return JSON.stringify(JSON.parse(stdout).explanation.admit[0].value);
}

describe.skipIf(!can)("a declared port", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    client = await mesh.remote("a", UID.client);
    await startFirewalledApps(mesh);
    const route = await mesh.hosts.run("b", ["ip", "-j", "route", "get", ADDRESS.a], { uid: 0 });
    device = JSON.parse(route.stdout)[0].dev;
  });
  afterAll(() => mesh?.down());

  test("admits every member on a host without a firewall", async () => {
    expect(await expectLikeBareHost("none")).toEqual([true, true, true, true]);
  });

  test("admits no member if the firewall admits only loopback", async () => {
    await setFirewall(mesh, "drop");
    expect(await expectLikeBareHost("drop")).toEqual([false, false, false, false]);
    const local = await mesh.remote("b", UID.unmanaged);
    expect(await local.run(call, "db", PORTS.http)).toEndWith("ok");
  });

  test("admits members on a host that filters its outgoing traffic, and masquerades it", async () => {
    const output = `chain output {
      type filter hook output priority 0; policy drop
      oif lo accept; ct state established accept; meta l4proto icmpv6 accept
      th dport { 53, 15008, 15010, 15946, 15947 } accept
    }
    chain postrouting { type nat hook postrouting priority 100; oifname "${device}" masquerade; }`;
    await setFirewall(
      mesh,
      `ip saddr ${ADDRESS.a} accept; ip6 saddr ${ADDRESS6.a} accept; drop`,
      output,
    );
    expect(await expectLikeBareHost(output)).toEqual([true, true, true, true]);
  });

  test("is closed by a rule that runs before routing", async () => {
    const raw = `chain raw { type filter hook prerouting priority -300; iif != lo th dport { ${Object.values(PORTS)} } drop; }`;
    await setFirewall(mesh, "accept", raw);
    expect(await expectLikeBareHost(raw)).toEqual([false, false, false, false]);
  });

  test.each(Array.from({ length: isFullTier ? 16 : 2 }, (_, i) => i + 1))(
    "admits the same members as the bare host, under generated firewall %d",
    async (seed) => {
      await setFirewall(mesh, randomRules(seed));
      await expectLikeBareHost(randomRules(seed));
    },
  );

  test("stays closed to the host's containers if the firewall accepts translated connections", async () => {
    const container = await addContainer(mesh.hosts, "b", 1);
    const inside = await container.remote();
    const until = (rules: string, isReached: boolean) =>
      setFirewall(mesh, `ct status dnat accept; ${rules}`).then(() =>
        eventually(`the verdict under ${rules}`, async () => {
          const calls = [PORTS.undeclared, PORTS.http, PORTS.tcp].map((port) =>
            inside.run(call, ADDRESS.b, port),
          );
          return (await Promise.all(calls)).every((reply) => isOk(reply) === isReached);
        }),
      );
    await eventually("the bridge is redirected", async () =>
      (await container.exec("dig", "+short", "+time=1", "db").catch(() => "")).startsWith("240."),
    );
    await until('iifname "docker1" accept; reject', true);
    await until("reject", false);
    await container.remove();
  });

  test("of a container is closed by DOCKER-USER, also to clients without an agent", async () => {
    await setFirewall(mesh, "accept");
    const container = await addContainer(mesh.hosts, "b");
    await container.publish(7200);
    await mesh.apply(PUBLISHED);
    const clients = [client, await mesh.remote("c", UID.outside)];
    const until = (rules: string, isReached: boolean) =>
      mesh.hosts.run("b", ["sh", "-c", rules], { uid: 0 }).then(() =>
        eventually(`the verdict after ${rules}`, async () => {
          const replies = await Promise.all(clients.map((one) => one.run(call, ADDRESS.b, 7200)));
          return replies.every((reply) => reply.includes(isReached ? " 200 " : " 403 "));
        }),
      );
    await until("iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN", true);
    await until(`iptables -I DOCKER-USER -i ${device} -j DROP`, false);
    await container.remove();
  });

  test("names the firewall in a denial, and explain gives the policy that admits the client", async () => {
    await setFirewall(mesh, "drop");
    const denial = await eventually("a denial", async () => {
      const { body, code } = await mesh.curl("-i", `http://db:${PORTS.http}/`);
      return code === "403" && body;
    });
    expect(denial).toContain("the host's firewall closes this port to the client");
    await mesh.apply(await suggestionFor(denial));
    expect(await client.run(call, "db", PORTS.http)).toEndWith("ok");
    const other = await mesh.remote("a", UID.unmanaged);
    expect(await other.run(call, "db", PORTS.http)).toStartWith("HTTP/1.1 403");
  });

  test.each([
    ["admin", PORTS.loopback],
    ["backup", PORTS.elsewhere],
  ])(
    "of %s, which listens on another address, admits no other host until a policy does",
    async (name, port) => {
      await setFirewall(mesh, "accept");
      const local = await mesh.remote("b", UID.unmanaged);
      expect(await local.run(call, name, port)).toEndWith("ok");
      const { body, code } = await mesh.curl("-i", `http://${name}:${port}/`);
      expect([code, body]).toEqual(["403", expect.stringContaining("the app does not listen at")]);
      await mesh.apply(await suggestionFor(body));
      expect(await client.run(call, name, port)).toEndWith("ok");
    },
  );
});
