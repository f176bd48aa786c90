// Tests rule repair when other programs change a host's network state under a running agent.
// Meanwhile no request bypasses a policy, and allowed clients are served again afterwards.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { talk as talkTo } from "#test/e2e/support/echo-client.ts";
import { APP_PORTS, PortAccessLab } from "#test/e2e/support/port-access.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("repairs");

const eachFamily = (script: string): string =>
  ["iptables", "ip6tables"].map((program) => script.replaceAll("IPTABLES", program)).join("; ");
const EMPTY = "*nat\\nCOMMIT\\n*mangle\\nCOMMIT\\n*filter\\nCOMMIT\\n";

/** Scripts that reproduce each program's changes to the kernel. */
const CHANGES: Readonly<Record<string, string>> = {
  "nft flush ruleset": "nft flush ruleset",
  "a tool that makes tables dormant": `
    for t in $(nft list tables | grep -E 'inet ironmesh(_guard_copy)?$' | cut -d' ' -f3); do nft "add table inet $t { flags dormant; }"; done`,
  "iptables-restore of a saved file": eachFamily(`printf '${EMPTY}' | IPTABLES-restore`),
  "netfilter-persistent reload, with outdated rules of the mesh": eachFamily(
    "IPTABLES-save | sed -E 's/(ironmesh:)[0-9a-f]{4}/\\10000/' | IPTABLES-restore",
  ),
  "a firewall that empties all tables, twice": eachFamily(
    "for t in nat mangle filter; do IPTABLES -t $t -F; IPTABLES -t $t -X; done; sleep 0.3; for t in nat mangle filter; do IPTABLES -t $t -F; done",
  ),
  "50 containers that restart": `
    for i in $(seq 50); do
      iptables -t nat -N C$i; iptables -t nat -A C$i -p tcp --dport $((30000 + i)) -j RETURN
      ip link add c$i type veth peer name d$i; ip link set c$i up; ip link del c$i
      iptables -t nat -F C$i; iptables -t nat -X C$i
    done`,
  "wg-quick up, for a tunnel that routes all traffic": `
    ip link add tunnel type dummy; ip link set tunnel up
    for f in -4 -6; do
      ip $f route add default dev tunnel table 51820
      ip $f rule add not fwmark 51820 table 51820
      ip $f rule add table main suppress_prefixlength 0
    done`,
  "networkctl reconfigure": `
    for f in -4 -6; do
      ip $f rule | grep -v -e 'lookup local' -e 'lookup main' -e 'lookup default' | cut -d: -f1 | while read -r p; do ip $f rule del pref $p; done
    done`,
  "ip route flush proto 143":
    "ip route flush table all proto 143; ip -6 route flush table all proto 143",
  "loopback that goes down and up": "ip link set lo down; ip link set lo up",
  "conntrack -F": "conntrack -F",
  "ipset flush": "ipset flush",
};

for (const backend of can ? withRepeats("iptables", "nft") : [])
  describe(`repair of the ${backend} redirect after changes by other programs`, () => {
    let lab: PortAccessLab;
    let client: Remote;
    beforeAll(async () => {
      lab = await PortAccessLab.up(backend);
      client = await lab.mesh.remote("a", UID.client);
    });
    afterAll(() => lab?.down());

    /** Whether an allowed request on a new connection gets its response. */
    const isServed = async (): Promise<boolean> => {
      const send = "GET /word-client-http-0. HTTP/1.1\r\nhost: vault\r\nconnection: close\r\n\r\n";
      const job = { host: ADDRESS.b, port: APP_PORTS.http, send, until: "heard" };
      return (await client.run((kit, options) => kit.converse(options), job)).how === "enough";
    };

    const talk = (connection: string, text: string): Promise<string> =>
      talkTo(client, { host: ADDRESS.b, port: BACKEND.echo }, connection, text);

    /**
     * Denied clients keep trying until `until` resolves. Returns their messages that reached the
     * app.
     */
    const leakedMessages = async (until: Promise<unknown>): Promise<readonly string[]> => {
      let isOver = false;
      const end = (): void => {
        isOver = true;
      };
      void until.then(end, end);
      const attempts = () =>
        (["stranger", "neighbour", "guest"] as const).flatMap((caller) =>
          (["http", "tcp", "udp"] as const).flatMap((port) => lab.attemptsOf(caller, port)),
        );
      for (let left = attempts(); !isOver; left = left.length > 1 ? left.slice(1) : attempts())
        if (left[0] !== undefined) await lab.try(left[0]);
      return (await lab.takeReceived()).filter((word) => !word.startsWith("word-client-"));
    };

    for (const host of ["a", "b"] as const)
      for (const [what, script] of Object.entries(CHANGES))
        test(`policy holds and traffic resumes after ${what}, on ${host === "a" ? "the caller's" : "the app's"} host`, async () => {
          const repaired = (async () => {
            const changed = await lab.mesh.hosts.run(host, ["sh", "-c", script], { uid: 0 });
            expect(changed).toMatchObject({ code: 0 });
            await eventually("allowed requests are served", isServed);
            await eventually("the redirect rules match the plan", async () =>
              (await lab.mesh.redirect(host, "status")).stdout.includes("the rules are as planned"),
            );
          })();
          const [leaked] = await Promise.all([leakedMessages(repaired), repaired]);
          expect(leaked).toEqual([]);
          expect(await isServed()).toBe(true);
        });

    test("the guard precedes br_netfilter only while the host has a bridge", async () => {
      const onB = (script: string) => lab.mesh.hosts.run("b", ["sh", "-ec", script], { uid: 0 });
      const hasChain = async (): Promise<boolean> =>
        (await onB("nft list chain inet ironmesh_guard tproxy_again")).code === 0;
      await onB(
        "ip link add uplink type bridge; ip tuntap add vm0 mode tap; ip link set vm0 master uplink",
      );
      await eventually(
        "the guard has the chain, although no bridge leads to containers",
        async () =>
          (await hasChain()) &&
          !(await onB("nft list set inet ironmesh_guard bridges")).stdout.includes("uplink"),
      );
      await onB("ip link del uplink; ip link del vm0");
      await eventually("the chain is gone", async () => !(await hasChain()));
      await eventually("allowed requests are served", isServed);
    });

    if (backend === "iptables")
      test("a dormant iptables table is reported until the operator activates it", async () => {
        const nft = (command: string) => lab.mesh.hosts.run("b", ["nft", command], { uid: 0 });
        const problem = async () => (await lab.mesh.status("b"))?.redirect.problem ?? "";
        await nft("add table ip nat { flags dormant; }");
        await eventually("the agent reports it", async () => /dormant/.test(await problem()));
        const { stdout, stderr } = await lab.mesh.redirect("b", "status");
        expect(stdout + stderr).toContain("table ip nat is dormant");
        const isListed = async () =>
          (await lab.mesh.meshctl("status", "-o", "json")).includes("redirect_failed");
        await eventually("the mesh's status lists it", isListed);
        await nft("add table ip nat");
        await eventually("the report ends", async () => !/dormant/.test(await problem()));
        await eventually("the mesh's status omits it", async () => !(await isListed()));
        await eventually("allowed requests are served", isServed);
      });

    test("connections survive a conntrack flush, whichever side sends first, and never bypass the agent", async () => {
      const port = BACKEND.echo;
      const count = `table inet probe { chain in { type filter hook prerouting priority -300; iifname != "lo" pkttype host tcp dport ${port} counter; }; }`;
      const onB = (...command: readonly string[]) => lab.mesh.hosts.run("b", command, { uid: 0 });
      expect((await onB("nft", count)).stderr).toBe("");
      expect(await talk("idle", "one")).toBe("one");
      await lab.mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      expect(await talk("idle", "two")).toBe("two");
      // The request passes before the flush, so the reply must get back without a conntrack entry.
      const pendingReply = talk("idle", "three");
      await lab.mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      expect(await pendingReply).toBe("three");
      expect((await onB("nft", "list", "table", "inet", "probe")).stdout).toContain("packets 0 ");
      await onB("nft", "delete", "table", "inet", "probe");
    });

    test("connections that share a source port survive a conntrack flush", async () => {
      const from = 40_000;
      const targets = [BACKEND.http, BACKEND.echo].map((port) => ({ host: ADDRESS.b, port, from }));
      const request = "GET / HTTP/1.1\r\nhost: backend\r\n\r\n";
      const replies = async () =>
        (
          await Promise.all(targets.map((to) => talkTo(client, to, `twin ${to.port}`, request)))
        ).map((reply) => /^(?:HTTP\/1\.1|GET)(?= )/.exec(reply)?.[0] ?? reply);
      expect(await replies()).toEqual(["HTTP/1.1", "GET"]);
      await lab.mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      expect(await replies()).toEqual(["HTTP/1.1", "GET"]);
    });

    test("an idle client is reset if the agent resets its connection after a conntrack flush", async () => {
      const from = 40_001;
      const on = (host: "a" | "b", command: string) =>
        lab.mesh.hosts.run(host, ["sh", "-c", command], { uid: 0 });
      expect(
        await talkTo(client, { host: ADDRESS.b, port: BACKEND.echo, from }, "waiting", "one"),
      ).toBe("one");
      await on("a", "conntrack -F");
      await on("b", `ss -K state established sport = :${BACKEND.echo}`);
      await eventually(
        "the client's socket is reset",
        async () => (await on("a", `ss -Htn state established sport = :${from}`)).stdout === "",
      );
    });

    test("an agent whose first rules failed becomes ready without a new version", async () => {
      const { mesh } = lab;
      const bin = `${mesh.hosts.directory}/killed-nft`;
      mkdirSync(bin);
      writeFileSync(`${bin}/nft`, "#!/bin/sh\nkill -9 $$\n", { mode: 0o755 });
      await mesh.kill("a");
      mesh.startAgent("a", { PATH: `${bin}:${process.env["PATH"]}` });
      await eventually("the rules fail", () => mesh.log("agent-a").includes("nft timed out"));
      rmSync(bin, { recursive: true });
      await eventually(
        "it is ready",
        async () => (await mesh.metric("a", "ironmesh_agent_ready")) === 1,
        20_000,
      );
    });

    test("the agents reopen their destroyed listeners", async () => {
      const ports =
        "( sport >= :15001 and sport <= :15020 ) or sport = :15946 or ( sport > :15100 and sport < :15200 )";
      const ss = async (host: "a" | "b", flags: string) =>
        (await lab.mesh.hosts.run(host, ["ss", flags, ports], { uid: 0 })).stdout.split("\n")
          .length;
      const before = [await ss("a", "-Hltn"), await ss("b", "-Hltn")];
      // Each run may destroy only one of a port's sockets.
      for (const host of ["a", "b"] as const) for (let i = 0; i < 4; i++) await ss(host, "-KHltn");
      await eventually(
        "all ports listen",
        async () => `${[await ss("a", "-Hltn"), await ss("b", "-Hltn")]}` === `${before}`,
      );
      await ss("b", "-KHtn"); // so that the call needs a new session
      const to = { host: ADDRESS.b, port: BACKEND.echo };
      expect(await talkTo(client, to, "reopened", "one")).toBe("one");
      expect(lab.mesh.log("agent-b")).toMatch(/reopened a listener.*15008/);
      for (const port of [15_020, 15_946])
        expect(lab.mesh.log("agent-b")).toMatch(new RegExp(`reopened a listener.*${port}`));
    });

    for (const dialled of ["an endpoint", "a virtual IP"])
      test(`a client that writes long after the agent closed its connection to ${dialled} is reset, and sends no plaintext`, async () => {
        const onA = async (command: string) =>
          (await lab.mesh.hosts.run("a", ["sh", "-c", command], { uid: 0 })).stdout;
        const timeouts = (seconds: number) =>
          onA(
            `sysctl -w net.ipv4.tcp_fin_timeout=${seconds} net.netfilter.nf_conntrack_tcp_timeout_close_wait=${seconds}`,
          );
        await timeouts(1);
        const from = await client.run(
          (kit, host, port) =>
            new Promise<number | undefined>((resolve) => {
              const socket = kit.connect({ host, port, allowHalfOpen: true }).resume();
              kit.sockets.set("pooled", socket);
              socket.on("error", () => {}).on("end", () => resolve(socket.localPort));
              socket.write("GET /word-client-http-1. HTTP/1.0\r\nhost: vault\r\n\r\n");
            }),
          dialled === "an endpoint" ? ADDRESS.b : (await lab.mesh.vipOf("vault.default.mesh")).vip4,
          APP_PORTS.http,
        );
        await eventually(
          "the agent's socket expires",
          async () => !(await onA(`ss -Htna dport = :${from}`)),
        );
        // The agent may have extended the entry to two minutes, so a deletion stands for its expiry.
        await onA(`conntrack -D -p tcp --sport ${from}`);
        expect(await onA(`conntrack -L -p tcp --sport ${from}`)).toBe("");
        await timeouts(60);
        // Host c sees every packet between the other two.
        const counter = `table bridge wire { chain crossing { type filter hook forward priority 0; tcp sport ${from} tcp flags & psh != 0 counter; }; }`;
        const onC = (command: string) => lab.mesh.hosts.run("c", ["nft", command], { uid: 0 });
        expect((await onC(counter)).stderr).toBe("");
        await client.run((kit) => void kit.sockets.get("pooled")?.write("a secret"));
        await eventually(
          "the client's socket is reset",
          async () => !(await onA(`ss -Htna sport = :${from}`)),
        );
        expect((await onC("list table bridge wire")).stdout).toContain("counter packets 0 ");
        await onC("delete table bridge wire");
      });

    test("a plaintext connection that predates the redirect and conntrack survives", async () => {
      const onA = (command: string) => lab.mesh.hosts.run("a", ["sh", "-c", command], { uid: 0 });
      await lab.mesh.kill("a");
      expect((await lab.mesh.redirect("a", "remove")).stderr).toBe("");
      await onA("conntrack -F");
      expect(await talk("older", "before")).toBe("before");
      lab.mesh.startAgent("a");
      await lab.mesh.untilServing("a");
      expect(await talk("older", "after")).toBe("after");
      await onA("conntrack -F");
      expect(await talk("older", "later")).toBe("later");
    });

    test("mesh names resolve within a second after resolv.conf changes the resolver", async () => {
      const resolver = "10.79.1.53";
      await lab.mesh.hosts.run("c", ["ip", "addr", "add", `${resolver}/24`, "dev", "eth0"], {
        uid: 0,
      });
      await lab.mesh.world.run((kit, address) => kit.serveNames(address, "192.0.2.54"), resolver);
      const resolve = (name: string): Promise<string> =>
        client.run((kit, ...args) => kit.query(...args), resolver, name, undefined, 300);
      expect(await resolve("vault")).toBe("none");
      const file = `/etc/netns/${lab.mesh.hosts.namespaceOf("a")}/resolv.conf`;
      writeFileSync(file, "");
      writeFileSync(file, `nameserver ${resolver}\n`);
      await eventually("the name resolves to a virtual IP", async () =>
        (await resolve("vault")).startsWith("240."),
      );
      expect(await resolve("www.example.org")).toBe("192.0.2.54");
    });

    // Must be last, because the fixture cannot restart an agent after an upgrade.
    test("connections that share a source port survive a conntrack flush in an old process", async () => {
      const from = 40_002;
      const ports = [BACKEND.http, APP_PORTS.http];
      const targets = ports.map((port) => ({ host: ADDRESS.b, port, from }));
      const request = "GET /word-client-http-2. HTTP/1.1\r\nhost: vault\r\n\r\n";
      const replies = async () =>
        (await Promise.all(targets.map((to) => talkTo(client, to, `old ${to.port}`, request)))).map(
          (reply) => reply.includes("HTTP/1.1 ") || reply,
        );
      expect(await replies()).toEqual([true, true]);
      expect((await lab.mesh.upgrade("a")).code).toBe(0);
      await eventually(
        "the old process reports",
        async () => (await lab.mesh.status("a"))?.oldProcesses?.length === 1,
      );
      await lab.mesh.hosts.run("a", ["conntrack", "-F"], { uid: 0 });
      expect(await replies()).toEqual([true, true]);
    });
  });
